-- Writes a register. KEYS: the session's, the register. ARGV: id, register, value, expected version
-- or '', '1' if Redis replicas must confirm, and optionally the queue, attempt, order and mode
-- (without the hint) of a required entry.
local name, value, if_version, unconfirmed = ARGV[2], ARGV[3], ARGV[4], ARGV[5] == '1'
local queue, attempt, order, mode = ARGV[6], ARGV[7], ARGV[8], ARGV[9]
local register = KEYS[6]
local ended = over()
if ended then
    return { ended }
end
local version = redis.call('HGET', register, 'version') or '0000000000000000'
if attempt then
    local entry = read(attempt)
    local matches = entry and entry.queue == queue and entry.order == order
        and (entry.mode == mode or entry.mode == mode .. 'g')
    if not matches or not alive(entry.owner) or not is_queued(attempt, entry) then
        return { 'not-held' }
    end
end
if if_version ~= '' and if_version ~= version then
    return { 'differs' }
end
version = advance()
redis.call('PUBLISH', start .. ':register:' .. name, version)
redis.call('HSET', register, 'version', version, 'value', value)
if unconfirmed then
    redis.call('HSET', register, 'unconfirmed', version)
end
return { 'written', version }
