"""The benchmark of redis-py's Lock.

    redis_py.py HOST:PORT
"""

import sys

import redis

from contest import Contest


def connect(_ttl):
    # Each concurrent request needs its own connection.
    client = redis.Redis.from_url(f"redis://{sys.argv[1]}", max_connections=1000)
    client.ping()
    return client


def lock(client, name, ttl):
    # Uses the default retry delay of 0.1 s.
    return client.lock(f"redis-py: {name}", timeout=ttl)


Contest(connect, redis.Redis.close, lock).serve(redis.__version__)
