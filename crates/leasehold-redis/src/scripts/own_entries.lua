-- Lists a page of this session's entries, as '<queue>/<attempt>'. ARGV: id, cursor or '', page size.
-- Returns ':' and the next cursor, or '' after the last page. The entries follow.
local ended = over()
if ended then
    return { ended }
end
local prefix = '!' .. sid .. '/e/'
local members = redis.call('ZRANGEBYLEX', index, '(' .. prefix .. ARGV[2], '(!' .. sid .. '/e0', 'LIMIT', '0', ARGV[3])
local answer, attempts = { '' }, {}
if #members == 0 then
    return answer
end
for at, member in ipairs(members) do
    attempts[at] = string.sub(member, -32)
end
-- An administrator may have deleted an entry but not its members.
for at, header in ipairs(redis.call('HMGET', entries, unpack(attempts))) do
    local entry = parse(header)
    if entry and is_queued(attempts[at], entry) then
        answer[#answer + 1] = string.sub(members[at], #prefix + 1)
    end
end
if #members == tonumber(ARGV[3]) then
    answer[1] = ':' .. string.sub(members[#members], #prefix + 1)
end
return answer
