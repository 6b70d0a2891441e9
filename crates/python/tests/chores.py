"""The tasks of the tests. Each appends a line to the file that `REPORT` names."""

import asyncio
import ctypes
import os
import signal
import time
from pathlib import Path

from althing.tasks import Tasks, current

tasks = Tasks(os.environ.get("QUEUE", "chores"), attempts=3, backoff=(0.01, 0.01), lease=2)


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


@tasks.task(time_limit=120)
def block(until: str) -> None:
    note(f"{os.getpid()} starts attempt {current().attempt}")
    while not Path(until).exists():
        time.sleep(0.01)
    note("ends")


@tasks.task
def fail() -> None:
    raise SystemExit("no luck")


@tasks.task(attempts=2, time_limit=0.2)
def sleep() -> None:
    time.sleep(600)


@tasks.task(attempts=1, time_limit=0.2)
async def sleep_async() -> None:
    await asyncio.sleep(600)


@tasks.task(attempts=1, time_limit=0.2)
def keep_the_gil() -> None:
    signal.signal(signal.SIGALRM, signal.SIG_IGN)
    ctypes.PyDLL(None).sleep(600)


if os.environ.get("CRON"):

    @tasks.task(cron=os.environ["CRON"], zone="Europe/Berlin")
    def tick() -> None:
        note(current().message.headers["tick"])
