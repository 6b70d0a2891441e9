"""Compares Althing's Python tasks with Celery, Dramatiq and RQ, in turn.

    pip install celery dramatiq rq redis packaging .
    python3 bench/tasks.py

All use one Redis, and two worker processes that acknowledge a task after
it has run. PATH must have redis-server.
"""

import argparse
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path

import celery
import dramatiq
import redis
import rq
from dramatiq.brokers.redis import RedisBroker

from althing.tasks import Tasks

SINGLE_TASKS, SINGLE_INTERVAL = 200, 0.04
GIVE_UP_SECONDS = 300
WORKERS = {
    "Althing": ["althing.worker tasks --slots 2"],
    "Celery": ["celery -A tasks:app worker -c 2 --prefetch-multiplier 100 --without-mingle"],
    "Dramatiq": ["dramatiq tasks --processes 2"],
    "RQ": ["rq.cli worker --quiet --worker-class rq.SimpleWorker"] * 2,
}


def work(sent: float) -> None:
    """The task. It logs when it was sent and when it starts."""
    os.write(log, b"%f %f\n" % (sent, time.monotonic()))


# The sender and the workers import this file once Redis runs.
if url := os.environ.get("TASKS_REDIS"):
    log = os.open(os.environ["TASKS_LOG"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    tasks = Tasks("bench", url)
    app = celery.Celery(broker=url, task_acks_late=True, task_ignore_result=True)
    dramatiq.set_broker(RedisBroker(url=url))
    rq_queue = rq.Queue(connection=redis.Redis.from_url(url))
    SENDERS: dict[str, Callable[[float], object]] = {
        "Althing": tasks.task(work).send,
        "Celery": app.task(work).delay,
        "Dramatiq": dramatiq.actor(work).send,
        "RQ": lambda sent: rq_queue.enqueue(work, sent, result_ttl=0),
    }


@contextmanager
def running(commands: list[list[str]], folder: Path) -> Iterator[None]:
    """Runs programs for the length of the block."""
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    processes = [subprocess.Popen(it, cwd=folder, **quiet) for it in commands]
    try:
        yield
    finally:
        for process in processes:
            process.send_signal(signal.SIGTERM)
        for process in processes:
            process.wait()


def take_times(file: Path, count: int) -> list[list[float]]:
    """Waits until `count` tasks have started, and returns the two times of each."""
    end = time.monotonic() + GIVE_UP_SECONDS
    while (text := file.read_text()).count("\n") < count:
        if time.monotonic() > end:
            sys.exit("the workers do not run the tasks")
        time.sleep(0.2)
    if text.count("\n") > count:
        sys.exit("a task has run twice")
    os.truncate(file, 0)
    return [[float(it) for it in line.split()] for line in text.splitlines()]


def measure(tool: str, count: int, file: Path) -> tuple[float, float, float]:
    """Returns the sends a second, the runs a second, and the median ms from send to start."""
    send, start = import_module("tasks").SENDERS[tool], time.monotonic()
    for _ in range(count):
        send(time.monotonic())
    send_rate = count / (time.monotonic() - start)
    commands = [[sys.executable, "-m", *it.split()] for it in WORKERS[tool]]
    with running(commands, Path(__file__).parent):
        starts = [started for _, started in take_times(file, count)]
        # The second process may still be starting.
        time.sleep(2)
        for _ in range(SINGLE_TASKS):
            send(time.monotonic())
            time.sleep(SINGLE_INTERVAL)
        waits = [started - sent for sent, started in take_times(file, SINGLE_TASKS)]
    return send_rate, (count - 1) / (max(starts) - min(starts)), 1000 * statistics.median(waits)


def main() -> None:
    """Prints the medians of the rounds."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--tasks", type=int, default=10_000, help="size of the backlog")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--appendfsync", choices=["always", "no"], default="always")
    parser.add_argument("--tools", nargs="+", choices=WORKERS, default=[*WORKERS])
    options = parser.parse_args()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    server = f"redis-server --bind 127.0.0.1 --port {port} --appendonly yes"
    server += f" --appendfsync {options.appendfsync}"
    with tempfile.TemporaryDirectory() as folder, running([server.split()], Path(folder)):
        url, file = f"redis://127.0.0.1:{port}", Path(folder, "log")
        os.environ.update(TASKS_REDIS=url, RQ_REDIS_URL=url, TASKS_LOG=str(file))
        time.sleep(1)
        rounds = [
            {tool: measure(tool, options.tasks, file) for tool in options.tools}
            for _ in range(options.rounds)
        ]
    print("| Tool | Sent a second | Run a second | Send to start |\n|---|---:|---:|---:|")
    for tool in options.tools:
        sent, run, wait = map(statistics.median, zip(*(it[tool] for it in rounds), strict=True))
        print(f"| {tool} | {sent:,.0f} | {run:,.0f} | {wait:.2f} ms |")


if __name__ == "__main__":
    main()
