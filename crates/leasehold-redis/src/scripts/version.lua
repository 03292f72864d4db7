-- Returns the version of a register. KEYS: the session's, the register. ARGV: id.
return { revision(), redis.call('HGET', KEYS[6], 'version') or '0000000000000000' }
