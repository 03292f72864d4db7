-- Deletes a register. KEYS: the session's, the register, the index of registers. ARGV: id, register,
-- expected version, '1' if Redis replicas must confirm.
local register, registers = KEYS[6], KEYS[7]
local name, if_version, unconfirmed = ARGV[2], ARGV[3], ARGV[4] == '1'
local ended = over()
if ended then
    return { ended }
end
if redis.call('HGET', register, 'version') ~= if_version then
    return { 'differs' }
end
-- A no-op that checks the key's type, and lets the next writes pass on a full server. Redis checks
-- free memory only at a script's first write, and always allows removals.
redis.call('ZREM', registers, '')
local number = advance()
redis.call('PUBLISH', start .. ':register:' .. name, '- ' .. number)
redis.call('DEL', register)
if unconfirmed then
    redis.call('HSET', register, 'unconfirmed', number)
else
    redis.call('ZREM', registers, name)
end
return { 'deleted', number }
