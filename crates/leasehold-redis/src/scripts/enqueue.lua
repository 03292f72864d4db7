-- Creates an entry. ARGV: id, queue, attempt, mode, value, '1' to require a free lock.
-- enqueue_alone.lua must make the same writes.
local queue, attempt, mode, value, only_if_free = ARGV[2], ARGV[3], ARGV[4], ARGV[5], ARGV[6] == '1'
local ended = over()
if ended then
    return { ended }
end
local header, withdrawn = unpack(redis.call('HMGET', entries, attempt, '!' .. attempt))
if withdrawn then
    return { 'withdrawn' }
end

-- `len` is the length of the queue with a new entry, or '' for a repeated request.
local function placed(entry, len)
    return { 'placed', entry.order, entry.version, len }
end

local there = parse(header)
if there and there.queue == queue then
    return placed(there, '')
end

-- ':' sorts after all digits, so the search starts behind the last entry.
local ahead, others = live_ahead(queue, queue .. '/:'), {}
if ahead and only_if_free then
    if mode == 'x' then
        return { 'busy' }
    end
    others = list(queue, math.huge)
    local taken, limit = string.match(mode, '^p(%d+)of(%d+)')
    for _, other in ipairs(others) do
        local count, their_limit = string.match(other.mode, '^p(%d+)of(%d+)')
        if limit and count then
            taken = tonumber(taken) + tonumber(count)
            limit = math.min(tonumber(limit), tonumber(their_limit))
            if taken > limit then
                return { 'busy' }
            end
        elseif mode ~= 's' or other.mode ~= 's' then
            return { 'busy' }
        end
    end
end

local order = advance()
local entry = { order = order, version = order, owner = sid, mode = mode, queue = queue, attempt = attempt }
header = order .. ' ' .. order .. ' ' .. sid .. ' ' .. mode .. ' ' .. queue
local put = '+ ' .. order .. ' ' .. attempt .. ' ' .. order .. ' ' .. mode
redis.call('PUBLISH', start .. ':queue:' .. queue, put)
tell_owner(entry, put .. '\n' .. predecessor_line(order, attempt, ahead), redis.call)
redis.call('HSET', entries, attempt, header, '=' .. attempt, value)
redis.call('ZADD', index, '0', member_of(attempt, entry), '0', own_member_of(attempt, entry))
local len = tostring(redis.call('ZLEXCOUNT', index, '[' .. queue .. '/', '(' .. queue .. '0'))
if ahead and not only_if_free then
    return placed(entry, len)
end
-- The contenders are already known, and returning them saves a read.
others[#others + 1] = entry
local answer = placed(entry, len)
answer[#answer + 1] = 'all'
for _, contender in ipairs(others) do
    answer[#answer + 1] = contender.attempt
    answer[#answer + 1] = contender.order
    answer[#answer + 1] = contender.version
    answer[#answer + 1] = contender.mode
end
return answer
