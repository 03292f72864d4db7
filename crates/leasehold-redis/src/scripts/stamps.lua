-- Lists the versions in a range of registers. KEYS: the index of registers. ARGV: the prefix of a
-- register's key, kind, the last segment before the range, its last segment, the most to list, a
-- digest. Returns nothing if the listing has that digest. Otherwise, returns its digest, followed by
-- each last segment and its version, which is '' if it is missing or can't be read.
local registers, prefix, kind = KEYS[1], ARGV[1], ARGV[2]
local from, to = '(' .. kind .. '/' .. ARGV[3], '[' .. kind .. '/' .. ARGV[4]
local members = redis.call('ZRANGEBYLEX', registers, from, to, 'LIMIT', '0', ARGV[5])
local versions = {}
for at, member in ipairs(members) do
    local version = redis.pcall('HGET', prefix .. member, 'version')
    versions[at] = type(version) == 'string' and version or ''
end

local digest = redis.sha1hex(table.concat(members, ' ') .. '\n' .. table.concat(versions, ' '))
if digest == ARGV[6] then
    return {}
end
local answer = { digest }
for at, member in ipairs(members) do
    answer[2 * at], answer[2 * at + 1] = string.sub(member, #kind + 2), versions[at]
end
return answer
