"""The benchmark of redis-py's Lock.

    redis_py.py HOST:PORT
"""

import sys

import redis

from contest import Contest

host, port = sys.argv[1].rsplit(":", 1)
clients = []


def connect():
    # Each concurrent request needs its own connection.
    client = redis.Redis(host=host, port=int(port), max_connections=1000)
    client.ping()
    return client


def prepare(contenders):
    while len(clients) < contenders:
        clients.append(connect())


def lock(contender, name):
    # Uses the default retry delay of 0.1 s.
    return clients[contender].lock(f"redis-py: {name}", timeout=15)


def lock_with_ttl(name, ttl):
    return connect().lock(f"redis-py: {name}", timeout=ttl)


Contest(lock, prepare, lock_with_ttl).serve("")
