"""The benchmark of redis-py's Lock.

    redis_py.py HOST:PORT
"""

import sys

import redis

from contest import Contest

host, port = sys.argv[1].rsplit(":", 1)


def lock(_contender, name):
    # Uses the default retry delay of 0.1 s.
    return redis.Redis(host=host, port=int(port)).lock(f"redis-py: {name}", timeout=15)


def prepare(_contenders):
    # Each contender connects at its first acquisition.
    redis.Redis(host=host, port=int(port)).ping()


Contest(lock, prepare).serve("")
