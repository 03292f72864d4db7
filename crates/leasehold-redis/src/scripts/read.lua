-- Returns the version and value of a register, or the number of its tombstone, or nothing.
-- KEYS: the session's, the register. ARGV: id.
local version, value, unconfirmed = unpack(redis.call('HMGET', KEYS[6], 'version', 'value', 'unconfirmed'))
return version and value and { version, value } or { unconfirmed or nil }
