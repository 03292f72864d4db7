-- Returns a page of entries with values. ARGV: id, queue, cursor or '', page size.
local after = ARGV[3]
sweep()
local found, last = list(ARGV[2], tonumber(ARGV[4]), after ~= '' and after or nil)
local answer = { last or '' }
for _, entry in ipairs(found) do
    answer[#answer + 1] = entry.attempt
    answer[#answer + 1] = entry.order
    answer[#answer + 1] = entry.version
    answer[#answer + 1] = entry.mode
    answer[#answer + 1] = redis.call('HGET', entries, '=' .. entry.attempt) or ''
end
return answer
