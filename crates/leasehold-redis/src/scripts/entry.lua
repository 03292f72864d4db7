-- Returns an entry with its value. ARGV: id, queue, attempt.
local queue, attempt = ARGV[2], ARGV[3]
local entry = read(attempt)
if entry and not alive(entry.owner) then
    bury(entry.owner)
    entry = nil
end
if not entry or entry.queue ~= queue or not is_queued(attempt, entry) then
    -- The entry may have ended with this session.
    local ended = over()
    return ended and { ended } or {}
end
return { attempt, entry.order, entry.version, entry.mode, redis.call('HGET', entries, '=' .. attempt) or '' }
