-- Returns the version and value of a register, or nothing. KEYS: the session's, the register.
-- ARGV: id.
local version, value = unpack(redis.call('HMGET', KEYS[6], 'version', 'value'))
return version and value and { version, value } or {}
