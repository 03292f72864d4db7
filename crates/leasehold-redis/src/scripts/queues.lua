-- Lists a page of the queues that have entries. ARGV: id, kind, prefix of the name, cursor or '',
-- page size. Returns the next cursor, or '' after the last page. The names follow.
local kind, from = ARGV[2], ARGV[4]
local first = kind .. '/' .. ARGV[3]
local pattern = '^' .. string.gsub(kind, '%-', '%%-') .. '/[^/]+'
local found = { '' }
if from == '' then
    sweep()
    from = '[' .. first
end
for _ = 1, tonumber(ARGV[5]) do
    local member = redis.call('ZRANGEBYLEX', index, from, '(' .. first .. '\127', 'LIMIT', 0, 1)[1]
    if not member then
        return found
    end
    local queue = string.match(member, pattern)
    if queue and #list(queue, 1) == 1 then
        found[#found + 1] = string.sub(queue, #kind + 2)
    end
    -- A foreign member without a second slash is not followed by the rest of a queue.
    from = queue and queue ~= member and ('[' .. queue .. '0') or ('(' .. member)
end
found[1] = from
return found
