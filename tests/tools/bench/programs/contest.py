"""Shared code of the Python peers. src/peers/program.rs describes the line protocol.

Contenders are threads. `lock(contender, name)` returns a lock as a context manager.
`prepare(contenders)` connects their clients. `lock_with_ttl(name, ttl)` returns a lock of a new
client.
"""

import resource
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor


def wake_ups():
    return resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw


class Contest:
    def __init__(self, lock, prepare, lock_with_ttl):
        self.lock = lock
        self.prepare = prepare
        self.lock_with_ttl = lock_with_ttl
        self.held = None

    def uncontended(self, rounds):
        alone = self.lock(0, "alone")
        before = wake_ups()
        began = time.perf_counter_ns()
        for _ in range(int(rounds)):
            with alone:
                pass
        return [time.perf_counter_ns() - began, wake_ups() - before]

    def at_once(self, locks):
        locks = [self.lock(0, f"{number:06}") for number in range(int(locks))]
        start = threading.Event()

        def work(lock):
            start.wait()
            with lock:
                pass

        with ThreadPoolExecutor(len(locks)) as threads:
            ends = threads.map(work, locks)
            before = wake_ups()
            began = time.perf_counter_ns()
            start.set()
            list(ends)
            return [time.perf_counter_ns() - began, wake_ups() - before]

    def hold(self, number, ttl):
        self.held = self.lock_with_ttl(f"killed-{number}", int(ttl))
        self.held.acquire()
        return []

    def contend(self, contenders, seconds):
        contenders = int(contenders)
        start = threading.Barrier(contenders + 1)
        state = {"counts": False, "stop": False, "last": None, "changes": 0, "acquisitions": 0}
        grants = [0] * contenders
        waits = []

        # The measured lock protects this state.
        def enter(number, asked):
            state["acquisitions"] += 1
            if state["counts"]:
                grants[number] += 1
                waits.append(time.perf_counter_ns() - asked)
                if state["last"] not in (None, number):
                    state["changes"] += 1
                state["last"] = number

        def work(number):
            own = self.lock(number, f"of-{contenders}")
            asked = time.perf_counter_ns()
            with own:
                enter(number, asked)
            start.wait()
            while not state["stop"]:
                asked = time.perf_counter_ns()
                with own:
                    enter(number, asked)

        before = wake_ups()
        threads = [threading.Thread(target=work, args=(number,), daemon=True) for number in range(contenders)]
        for thread in threads:
            thread.start()
        start.wait()
        began = time.perf_counter_ns()
        state["counts"] = True
        time.sleep(float(seconds))
        state["counts"] = False
        took = time.perf_counter_ns() - began
        state["stop"] = True
        for thread in threads:
            thread.join()
        waits = sorted(waits) or [0]
        ranks = [waits[len(waits) * hundredths // 100] for hundredths in (50, 99)]
        return [took, state["changes"], state["acquisitions"], wake_ups() - before, *ranks, *grants]

    def serve(self, version):
        self.prepare(1)
        commands = {
            "uncontended": self.uncontended,
            "at-once": self.at_once,
            "hold": self.hold,
            "prepare": lambda contenders: self.prepare(int(contenders)) or [],
            "contend": self.contend,
        }
        print("ready", version, flush=True)
        for line in sys.stdin:
            name, *arguments = line.split()
            print("done", *commands[name](*arguments), flush=True)
