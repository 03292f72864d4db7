-- Sets the key if it is missing, or has the token of our earlier unanswered request. KEYS: the key.
-- ARGV: token, TTL in ms, the earlier token or ''.
if redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then
    return { 'taken' }
end
local kind = redis.call('TYPE', KEYS[1]).ok
if ARGV[3] ~= '' and kind == 'string' and redis.call('GET', KEYS[1]) == ARGV[3] then
    redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
    return { 'taken' }
end
return { 'busy', kind, string.format('%.0f', redis.call('PTTL', KEYS[1])) }
