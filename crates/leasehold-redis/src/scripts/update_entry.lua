-- Changes an entry. ARGV: id, queue, attempt, mode, value, expected version or ''.
local queue, attempt, mode, value, if_version = ARGV[2], ARGV[3], ARGV[4], ARGV[5], ARGV[6]
local ended = over()
if ended then
    return { ended }
end
local entry = read(attempt)
if entry and not alive(entry.owner) then
    bury(entry.owner)
    entry = nil
end
if not entry or entry.queue ~= queue then
    return { 'none' }
end
if if_version ~= '' and if_version ~= entry.version then
    return { 'differs' }
end
local version = advance()
local header = entry.order .. ' ' .. version .. ' ' .. entry.owner .. ' ' .. mode .. ' ' .. queue
local put = '+ ' .. version .. ' ' .. attempt .. ' ' .. entry.order .. ' ' .. mode
redis.call('PUBLISH', start .. ':queue:' .. queue, put)
tell_owner(entry, put, redis.call)
redis.call('HSET', entries, attempt, header, '=' .. attempt, value)
return { 'done', version, entry.owner == sid and '1' or '0' }
