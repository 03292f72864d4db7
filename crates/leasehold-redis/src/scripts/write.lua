-- Writes a register. KEYS: the session's, the register, and the index of registers unless the
-- register is unlisted. ARGV: id, register, value, expected version or '', '1' if Redis replicas
-- must confirm, and optionally the queue, attempt, order and mode (without the hint) of a required
-- entry.
local name, value, if_version, unconfirmed = ARGV[2], ARGV[3], ARGV[4], ARGV[5] == '1'
local queue, attempt, order, mode = ARGV[6], ARGV[7], ARGV[8], ARGV[9]
local register, registers = KEYS[6], KEYS[7]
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
local is_missing = registers and not redis.call('ZSCORE', registers, name)
version = advance()
redis.call('PUBLISH', start .. ':register:' .. name, version)
if is_missing then
    redis.call('ZADD', registers, 0, name)
end
redis.call('HSET', register, 'version', version, 'value', value)
if unconfirmed then
    redis.call('HSET', register, 'unconfirmed', version)
end
return { 'written', version }
