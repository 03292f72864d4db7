-- Makes a write that changes nothing, because WAIT counts only the writes of its own connection.
-- ZREM comes first because a full server allows removals. Needs the prelude.
redis.call('ZREM', index, '')
redis.call('SET', seq, revision())

