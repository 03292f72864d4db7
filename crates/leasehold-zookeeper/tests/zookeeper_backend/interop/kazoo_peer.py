"""A peer that uses kazoo's recipes. Reads one command per line and prints one reply per line.

    kazoo_peer.py ENDPOINT SESSION-TIMEOUT-MS
"""

import os
import sys
import threading

import kazoo
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException, LockTimeout

client = KazooClient(hosts=sys.argv[1], timeout=int(sys.argv[2]) / 1000)
client.start(timeout=20)
recipes = {"mutex": client.Lock, "read": client.ReadLock, "write": client.WriteLock}
locks = {}
election = None
leads = threading.Event()
resigns = threading.Event()


def lock(kind, path):
    """Returns a cached lock object, because kazoo identifies a contender by the object's UUID."""
    return locks.setdefault((kind, path), recipes[kind](path, "kazoo"))


def acquire(kind, path, timeout_ms):
    waits = int(timeout_ms) > 0
    try:
        got = lock(kind, path).acquire(blocking=waits, timeout=int(timeout_ms) / 1000 if waits else None)
    except LockTimeout:
        got = False
    return "got" if got else "busy"


def increment(kind, path, file, times):
    """Increments the number in a file under the lock, with a separate read and write."""
    for _ in range(int(times)):
        with lock(kind, path):
            with open(file) as old:
                number = int(old.read())
            os.sched_yield()
            with open(file, "w") as new:
                new.write(str(number + 1))
    return "incremented"


def stand(path, identifier):
    """Campaigns on a separate thread, and leads until the `resign` command."""
    global election
    election = client.Election(path, identifier)
    leads.clear()
    resigns.clear()

    def leader():
        leads.set()
        resigns.wait()

    threading.Thread(target=election.run, args=(leader,), daemon=True).start()
    return "standing"


def resign():
    resigns.set()
    election.cancel()
    return "resigned"


commands = {
    "acquire": acquire,
    "release": lambda kind, path: "released" if lock(kind, path).release() else "not held",
    "increment": increment,
    "stand": stand,
    "lead": lambda timeout_ms: "leading" if leads.wait(int(timeout_ms) / 1000) else "waiting",
    "participants": lambda: " ".join(election.contenders()),
    "resign": resign,
}

print("ready", kazoo.__version__, flush=True)
for line in sys.stdin:
    name, *arguments = line.split()
    try:
        print(commands[name](*arguments), flush=True)
    except KazooException as error:
        print(type(error).__name__, error, flush=True)
