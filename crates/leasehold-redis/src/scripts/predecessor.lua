-- Lists this session's entries of a queue and their predecessors, without values. ARGV: id, queue.
local queue = ARGV[2]
sweep()
local answer = { '', next_expiry() }

local function add(entry)
    answer[#answer + 1] = entry.attempt
    answer[#answer + 1] = entry.order
    answer[#answer + 1] = entry.version
    answer[#answer + 1] = entry.mode
end

local mine = '!' .. sid .. '/e/' .. queue
for _, own in ipairs(redis.call('ZRANGEBYLEX', index, '[' .. mine .. '/', '(' .. mine .. '0')) do
    local attempt = string.sub(own, #mine + 2)
    local entry = read(attempt)
    if entry and entry.owner == sid and entry.queue == queue then
        entry.attempt = attempt
        add(entry)
        local ahead = live_ahead(queue, member_of(attempt, entry))
        if ahead then
            add(ahead)
        end
    end
end
-- Read the revision after the removals above.
answer[1] = revision()
return answer
