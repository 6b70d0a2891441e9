"""`work.py` as a task."""

import asyncio
import os

from althing.tasks import Tasks
from work import is_unfinished, work, working

tasks = Tasks("work", lease=int(os.environ["LEASE"]), time_limit=int(os.environ["LIMIT"]))


async def work_async(word: str, times: int) -> None:
    with working(word * times):
        while is_unfinished():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


register = tasks.task(name="work", attempts=2)
task = register(work_async) if os.environ.get("ASYNC") else register(work)
# The attempts of another task must not change those of this one.
tasks.task(name="other", attempts=3)(work)
