"""The tasks of the tests. Each appends a line to the file that `REPORT` names."""

import asyncio
import ctypes
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

import althing
from althing.tasks import Tasks, current

tasks = Tasks(os.environ.get("QUEUE", "chores"), attempts=3, backoff=(0.01, 0.01), lease=5)


@tasks.task
def note(text: str, *, times: int = 1) -> None:
    with open(os.environ["REPORT"], "a") as file:
        file.write(f"{text * times}\n")


@tasks.task
async def meet(name: str, other: str) -> None:
    note(f"{name} waits")
    while f"{other} waits" not in Path(os.environ["REPORT"]).read_text():  # noqa: ASYNC110, ASYNC240
        await asyncio.sleep(0.01)
    note(f"{current().message.id} has met")


@tasks.task
def outlast_the_stop(seconds: float) -> None:
    note(f"{os.getpid()} starts")
    while any(it.name == "supervised" for it in threading.enumerate()):
        time.sleep(0.01)
    time.sleep(seconds)
    note("ends")


@tasks.task
def fail() -> None:
    raise SystemExit("no luck")


@tasks.task(attempts=2, time_limit=0.2)
def sleep() -> None:
    with suppress(Exception):
        time.sleep(600)


@tasks.task(attempts=1, time_limit=0.2)
async def sleep_async() -> None:
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(600)


@tasks.task(attempts=1, time_limit=0.2)
def keep_the_gil() -> None:
    signal.signal(signal.SIGURG, signal.SIG_IGN)
    ctypes.PyDLL(None).sleep(600)


@tasks.task
def fork() -> None:
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[600])
    child.start()
    child.terminate()
    child.join()
    if (pid := os.fork()) == 0:
        sys.exit(3)
    note(f"{child.exitcode} {os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])}")


@tasks.task(attempts=1)
def once(crashes: bool) -> None:
    if crashes:
        note(str(subprocess.Popen(["sleep", "600"]).pid))
        os._exit(1)


if os.environ.get("DECORATED"):

    @althing.connect().lock("skipped")
    @tasks.task
    def decorated() -> None:
        pass


if os.environ.get("CRON"):

    @tasks.task(cron=os.environ["CRON"], zone="Europe/Berlin")
    def tick() -> None:
        note(current().message.headers["tick"])
