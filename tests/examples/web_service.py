#!/usr/bin/env python3
"""Tests the `web_service` example with three replicas.

By default, the replicas share one process. If you pass a service URL, each gets its own process.

    tests/examples/web_service.py target/debug/examples/web_service [URL]
"""

import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from http.client import HTTPConnection

TIMEOUT_SECONDS = 30
lines = []
processes = {}


def request(address, method, path):
    connection = HTTPConnection(address, timeout=TIMEOUT_SECONDS)
    connection.request(method, path)
    response = connection.getresponse()
    return response.status, response.read().decode().strip()


def wait_until(description, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {description}: {lines}"
        time.sleep(0.02)
    return result


def collect_output(process):
    for line in process.stdout:
        lines.append(line)
        if line.endswith(" is listening\n"):
            processes[line.split()[0]] = process


def count(text):
    return sum(text in line for line in lines)


def only_leader(addresses):
    leaders = [address for address in addresses if request(address, "GET", "/status") == (200, "leader")]
    assert len(leaders) <= 1, leaders
    return leaders and leaders[0]


def check_replicas():
    wait_until("three replicas", lambda: len(processes) == 3)
    leader = wait_until("a leader", lambda: only_leader(processes))
    wait_until("the schedule", lambda: request(leader, "POST", "/report")[0] == 202)
    wait_until("the nightly job", lambda: count("writes the report"))

    # Two of the three concurrent requests are rejected. The third completes even though its replica
    # is told to shut down.
    with ThreadPoolExecutor() as pool:
        sent = {pool.submit(request, address, "POST", "/users/7/export"): address for address in processes}
        replies = as_completed(sent)
        assert [next(replies).result()[0], next(replies).result()[0]] == [409, 409]
        (exporter,) = [address for reply, address in sent.items() if not reply.done()]
        stopped = {processes[exporter], processes[leader]}
        for process in stopped:
            process.terminate()
        assert next(replies).result()[0] == 200
    assert all(process.wait(TIMEOUT_SECONDS) == 0 for process in stopped), lines

    if running := [address for address, process in processes.items() if process not in stopped]:
        wait_until("the next leader", lambda: only_leader(running))
    days = [line.split()[-1] for line in lines if "writes the report" in line]
    assert len(days) == len(set(days)), lines


def main(program, url=None):
    commands = [[program, url, "0"]] * 3 if url else [[program, "memory://", "0", "0", "0"]]
    started = [subprocess.Popen(command, stdout=subprocess.PIPE, text=True) for command in commands]
    try:
        for process in started:
            threading.Thread(target=collect_output, args=[process], daemon=True).start()
        check_replicas()
    finally:
        for process in started:
            process.kill()
    print("web_service: a single leader, 409 for a busy user, a single report, a clean shutdown")


if __name__ == "__main__":
    main(*sys.argv[1:])
