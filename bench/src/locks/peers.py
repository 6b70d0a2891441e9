"""Measures the locks of redis-py and kazoo with the workload of `measure.rs`.

Prints locks per second, then the median and 99th-percentile latency in microseconds.
"""

import sys
import threading
import time
from contextlib import AbstractContextManager

word, servers, waiters, seconds = sys.argv[1], sys.argv[2], int(sys.argv[3]), float(sys.argv[4])

if word == "redis-py":
    import redis

    host, port = servers.split(":")
    client = redis.Redis(host=host, port=int(port))

    def lock() -> AbstractContextManager[object]:
        return client.lock("bench-redis-py", timeout=30)
else:
    from kazoo.client import KazooClient

    client = KazooClient(hosts=servers)
    client.start()

    def lock() -> AbstractContextManager[object]:
        return client.Lock("/bench-kazoo")


times = []
given_back = [None]
start = time.perf_counter()


def work() -> None:
    mine = lock()
    while time.perf_counter() - start < seconds:
        asked = time.perf_counter()
        mine.acquire()
        now = time.perf_counter()
        before, given_back[0] = given_back[0], now
        if waiters and before:
            times.append(now - before)
        given_back[0] = time.perf_counter()
        mine.release()
        if not waiters:
            times.append(time.perf_counter() - asked)


threads = [threading.Thread(target=work, daemon=True) for _ in range(waiters + 1)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join(seconds + 60)
elapsed = time.perf_counter() - start
times.sort()
if times:
    print(len(times) / elapsed, times[len(times) // 2] * 1e6, times[len(times) * 99 // 100] * 1e6)
