"""The benchmark of kazoo's Lock.

    kazoo_lock.py HOST:PORT
"""

import sys
from importlib.metadata import version

from kazoo.client import KazooClient

from contest import Contest


def connect(ttl):
    client = KazooClient(hosts=sys.argv[1], timeout=ttl)
    client.start(timeout=20)
    return client


def close(client):
    client.stop()
    client.close()


def lock(client, name, _ttl):
    return client.Lock(f"/kazoo/{name}", "kazoo")


Contest(connect, close, lock).serve(version("kazoo"))
