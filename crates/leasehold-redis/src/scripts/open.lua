-- Opens a session. ARGV: id, TTL in ms.
local kinds = { 'string', 'zset', 'hash', 'zset', 'string' }
for at, key in ipairs(KEYS) do
    local kind = redis.call('TYPE', key).ok
    if kind ~= 'none' and kind ~= kinds[at] then
        error('LEASEHOLD-CORRUPT ' .. key .. ' is a ' .. kind)
    end
end
redis.call('ZADD', index, 0, '!' .. sid .. '/')
redis.call('HSET', entries, '.' .. sid, '')
local ttl = tonumber(ARGV[2])
redis.call('SET', session, '', 'PX', ttl)
redis.call('ZADD', sessions, millis + ttl, sid)
keep(ttl)
sweep()
return { 'ok' }
