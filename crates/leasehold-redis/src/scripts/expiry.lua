-- The expiry of sessions. Needs the prelude.

local millis = math.floor(micros / 1000)

-- Buries the sessions that are past their expiry time and have no key.
local function sweep()
    for _, owner in ipairs(redis.call('ZRANGEBYSCORE', sessions, '-inf', millis, 'LIMIT', 0, 64)) do
        local left = redis.call('PTTL', start .. ':session:' .. owner)
        if left == -2 then
            bury(owner)
        else
            -- A key without an expiry is foreign: check again in a second. ZREM comes first because
            -- a full server allows removals.
            redis.call('ZREM', sessions, owner)
            redis.call('ZADD', sessions, millis + (left < 0 and 1000 or math.max(left, 1)), owner)
        end
    end
end

-- Returns the milliseconds until another session of the namespace may expire, or '-1'.
local function next_expiry()
    local first = redis.call('ZRANGE', sessions, 0, 1, 'WITHSCORES')
    for at = 1, #first, 2 do
        if first[at] ~= sid then
            return string.format('%.0f', math.max(first[at + 1] - millis, 0))
        end
    end
    return '-1'
end

-- Makes the shared keys outlive this session. Adds a spare TTL, so most renewals need no update.
local function keep(ttl)
    for _, key in ipairs({ index, entries, sessions }) do
        local left = redis.call('PTTL', key)
        if left < 0 and key == index then
            redis.call('ZADD', index, 0, '!' .. sid .. '/')
        elseif left < 0 and key == entries then
            redis.call('HSET', entries, '.' .. sid, '')
        end
        if left < ttl then
            redis.call('PEXPIRE', key, 2 * ttl)
        end
    end
end
