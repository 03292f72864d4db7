-- Records that the Redis replicas have a version of a register. KEYS: the register. ARGV: version.
if redis.call('HGET', KEYS[1], 'unconfirmed') == ARGV[1] then
    redis.call('HDEL', KEYS[1], 'unconfirmed')
end
return { 'ok' }
