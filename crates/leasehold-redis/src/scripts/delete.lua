-- Deletes a register. KEYS: the session's, the register, the index of registers. ARGV: id,
-- register, expected version, '1' if Redis replicas must confirm. Returns the outcome, and the
-- number of the register's tombstone, if any. After touch.lua, a full server allows the writes.
local register, registers = KEYS[6], KEYS[7]
local name, if_version, unconfirmed = ARGV[2], ARGV[3], ARGV[4] == '1'
local ended = over()
if ended then
    return { ended }
end
local version, tombstone = unpack(redis.call('HMGET', register, 'version', 'unconfirmed'))
if version ~= if_version then
    return { 'differs', not version and tombstone or nil }
end
-- Fails before the message if the index has a wrong type.
redis.call('ZSCORE', registers, name)
local number = advance()
redis.call('PUBLISH', start .. ':register:' .. name, '- ' .. number)
redis.call('DEL', register)
if unconfirmed then
    redis.call('HSET', register, 'unconfirmed', number)
    return { 'deleted', number }
end
redis.call('ZREM', registers, name)
return { 'deleted' }
