-- Lists an entry and the entries ahead of it, without values. ARGV: id, queue, attempt.
local queue, attempt = ARGV[2], ARGV[3]
local ended = over()
if ended then
    return { ended }
end
local own, answer = read(attempt), {}
if not own or own.queue ~= queue then
    return answer
end
local count = redis.call('ZLEXCOUNT', index, '[' .. queue .. '/', '[' .. member_of(attempt, own))
for _, entry in ipairs((list(queue, count))) do
    answer[#answer + 1] = entry.attempt
    answer[#answer + 1] = entry.order
    answer[#answer + 1] = entry.version
    answer[#answer + 1] = entry.mode
end
return answer
