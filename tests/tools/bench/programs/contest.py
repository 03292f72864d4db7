"""Shared code of the Python peers. src/peers/program.rs describes the line protocol.

Contenders are threads. `connect(ttl)` returns a client, and `close(client)` closes it.
`lock(client, name, ttl)` returns a lock.
"""

import platform
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor


class Contest:
    def __init__(self, connect, close, lock):
        self.connect, self.close, self.new_lock = connect, close, lock
        self.clients, self.ttl, self.held = [], None, None
        self.used_names = 0

    def lock(self, client, name):
        return self.new_lock(self.clients[client], name, self.ttl)

    def resize(self, clients, ttl):
        self.ttl = int(ttl)
        while len(self.clients) < int(clients):
            self.clients.append(self.connect(self.ttl))
        while len(self.clients) > int(clients):
            self.close(self.clients.pop())
        return []

    def hold(self, number, ttl):
        self.resize(1, ttl)
        self.held = self.lock(0, f"killed-{number}")
        self.held.acquire()
        return []

    def free(self, rounds):
        lock = self.lock(0, "free")
        began = time.perf_counter_ns()
        for _ in range(int(rounds)):
            with lock:
                pass
        return [time.perf_counter_ns() - began]

    def new_names(self, rounds):
        began = time.perf_counter_ns()
        for _ in range(int(rounds)):
            self.used_names += 1
            with self.lock(0, f"new-{self.used_names}"):
                pass
        return [time.perf_counter_ns() - began]

    def at_once(self, locks, new_percent):
        def name(number):
            if number * int(new_percent) % 100 < int(new_percent):
                self.used_names += 1
                return f"new-{self.used_names}"
            return f"{number:06}"

        locks = [self.lock(0, name(number)) for number in range(int(locks))]
        start = threading.Event()

        def work(lock):
            start.wait()
            with lock:
                pass

        with ThreadPoolExecutor(len(locks)) as threads:
            ends = threads.map(work, locks)
            began = time.perf_counter_ns()
            start.set()
            list(ends)
            return [time.perf_counter_ns() - began]

    def contend(self, recipe, work_millis, millis, *_semaphore):
        work, span = int(work_millis) / 1e3, int(millis) * 1e6
        began = time.perf_counter_ns()

        def contender(client):
            lock, grants = self.lock(client, recipe), []
            while (asked := time.perf_counter_ns() - began) < span or not grants:
                with lock:
                    granted = time.perf_counter_ns() - began
                    if work:
                        time.sleep(work)
                    grants += [client, asked, granted, time.perf_counter_ns() - began]
            return grants

        with ThreadPoolExecutor(len(self.clients)) as threads:
            return sum(threads.map(contender, range(len(self.clients))), [])

    def serve(self, version):
        commands = {
            "connect": self.resize,
            "hold": self.hold,
            "free": self.free,
            "new-names": self.new_names,
            "at-once": self.at_once,
            "contend": self.contend,
        }
        print(f"ready {version}, Python {platform.python_version()}", flush=True)
        for line in sys.stdin:
            name, *arguments = line.split()
            print("done", *commands[name](*arguments), flush=True)
