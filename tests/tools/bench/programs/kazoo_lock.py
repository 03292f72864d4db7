"""The benchmark of kazoo's Lock. Each contender has its own client.

    kazoo_lock.py HOST:PORT
"""

import sys

import kazoo
from kazoo.client import KazooClient

from contest import Contest

clients = []


def connect(ttl):
    client = KazooClient(hosts=sys.argv[1], timeout=ttl)
    client.start(timeout=20)
    return client


def prepare(contenders):
    while len(clients) < contenders:
        clients.append(connect(30))


def lock(contender, name):
    return clients[contender].Lock(f"/kazoo/{name}", "kazoo")


def lock_with_ttl(name, ttl):
    return connect(ttl).Lock(f"/kazoo/{name}", "kazoo")


Contest(lock, prepare, lock_with_ttl).serve(kazoo.__version__)
