-- Records that the Redis replicas have a write or a deletion of a register. KEYS: the register, the
-- index of registers. ARGV: register, the number of the change.
if redis.call('HGET', KEYS[1], 'unconfirmed') == ARGV[2] then
    redis.call('HDEL', KEYS[1], 'unconfirmed')
    if redis.call('EXISTS', KEYS[1]) == 0 then
        redis.call('ZREM', KEYS[2], ARGV[1])
    end
end
return { 'ok' }
