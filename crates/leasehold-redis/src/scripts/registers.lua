-- Lists a page of registers. KEYS: the index of registers. ARGV: the prefix of a register's key,
-- kind, the last segment before the page, the segment above the listing, page size. Returns 'ok' and
-- the last segments. Returns 'again' after removing members whose keys were evicted or deleted
-- manually.
local registers, prefix, kind = KEYS[1], ARGV[1], ARGV[2]
local from, to = '(' .. kind .. '/' .. ARGV[3], '(' .. kind .. '/' .. ARGV[4]
local answer = { 'ok' }
for _, member in ipairs(redis.call('ZRANGEBYLEX', registers, from, to, 'LIMIT', '0', ARGV[5])) do
    if redis.call('EXISTS', prefix .. member) == 1 then
        answer[#answer + 1] = string.sub(member, #kind + 2)
    else
        redis.call('ZREM', registers, member)
        answer[1] = 'again'
    end
end
return answer
