-- Removes an entry. ARGV: id, queue, attempt, '1' if its enqueue request may still arrive.
local queue, attempt, ambiguous = ARGV[2], ARGV[3], ARGV[4] == '1'
local ended = over()
if ended then
    return { ended }
end
local entry = read(attempt)
if ambiguous then
    -- A no-op that lets the next writes pass on a full server. Redis checks free memory only at a
    -- script's first write, and always allows removals.
    redis.call('ZREM', index, '')
    redis.call('ZADD', index, 0, '!' .. sid .. '/t/' .. attempt)
    redis.call('HSET', entries, '!' .. attempt, sid)
end
if not entry or entry.queue ~= queue then
    return { 'gone' }
end
return { 'removed', remove(attempt, entry), entry.owner == sid and '1' or '0' }
