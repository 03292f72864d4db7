-- The fast path of withdraw.lua, for the only entry of a queue. Runs before the prelude.
--
-- 1. The path writes only if the attempt needs no tombstone, the queue has one member, the entry
--    belongs to this live session, and the counter is a number. Every other case continues in
--    withdraw.lua.
-- 2. The entry then has no successor to notify. The other writes and messages equal those of
--    remove() in the prelude.
-- 3. The revision is the counter plus one. It needs no clock, because it never becomes a token.
if ARGV[4] == '0' and redis.call('ZLEXCOUNT', KEYS[2], '[' .. ARGV[2] .. '/', '(' .. ARGV[2] .. '0') == 1 then
    local call, seq, index, entries, _, session = redis.call, unpack(KEYS)
    local sid, queue, attempt = unpack(ARGV)
    local found = call('MGET', seq, session)
    local last = found[2] and tonumber(found[1])
    local order, owner, in_queue = string.match(call('HGET', entries, attempt) or '', '^(%d+) %d+ (%x+) %w+ (.*)')
    if last and owner == sid and in_queue == queue then
        local revision, start = string.format('%016d', last + 1), string.sub(seq, 1, -5)
        local gone = '- ' .. revision .. ' ' .. attempt
        call('ZREM', index, queue .. '/' .. order .. '/' .. attempt, '!' .. sid .. '/e/' .. queue .. '/' .. attempt)
        call('SET', seq, revision)
        call('HDEL', entries, attempt, '=' .. attempt)
        redis.pcall('PUBLISH', start .. ':queue:' .. queue, gone)
        redis.pcall('PUBLISH', start .. ':near:' .. sid .. ':' .. queue, gone)
        return { 'removed', revision, '1' }
    end
end
