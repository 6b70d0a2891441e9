"""Awaits the calls of the extension module on the running event loop."""

import asyncio
import itertools
import weakref
from collections.abc import AsyncIterator

from .. import _althing

# The seconds after which a long wait logs its warnings, such as an unreachable engine.
_LOG_INTERVAL = 1.0


class _Waiters:
    """The calls that one event loop waits for. The loop owns this through its reader."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.notifier = _althing.Notifier()
        self.numbers = itertools.count()
        self.futures: dict[int, asyncio.Future[None]] = {}
        self.timer: asyncio.TimerHandle | None = None
        loop.add_reader(self.notifier.fileno(), self.wake)

    def wake(self) -> None:
        for number in self.notifier.take():
            future = self.futures.get(number)
            if future and not future.done():
                future.set_result(None)

    def tick(self) -> None:
        self.wake()
        loop = asyncio.get_running_loop()
        self.timer = loop.call_later(_LOG_INTERVAL, self.tick) if self.futures else None


_by_loop: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, weakref.ref[_Waiters]]
_by_loop = weakref.WeakKeyDictionary()


async def wait[T](call: _althing.Call[T]) -> T:
    """Returns the result of `call`. A cancellation drops the result, which releases a lock."""
    loop = asyncio.get_running_loop()
    known = _by_loop.get(loop)
    waiters = known() if known else None
    if waiters is None:
        waiters = _Waiters(loop)
        _by_loop[loop] = weakref.ref(waiters)
    waiters.timer = waiters.timer or loop.call_later(_LOG_INTERVAL, waiters.tick)
    number = next(waiters.numbers)
    future = waiters.futures[number] = loop.create_future()
    try:
        call.notify(waiters.notifier, number)
        await future
        return call.result()
    finally:
        del waiters.futures[number]
        call.cancel()


class Fate:
    """Whether a task has ended by a cancellation. It is known beyond the task's life."""

    def __init__(self, task: asyncio.Task[object]) -> None:
        self._task = weakref.ref(task)
        self._was_cancelled = False
        task.add_done_callback(self._end)

    def is_cancelled(self) -> bool:
        """Returns the answer, also in the task's callbacks that run before this object's."""
        task = self._task()
        return task.cancelled() if task else self._was_cancelled

    def _end(self, task: asyncio.Task[object]) -> None:
        self._was_cancelled = task.cancelled()


_fates: weakref.WeakKeyDictionary[asyncio.Task[object], Fate] = weakref.WeakKeyDictionary()


def own_fate() -> Fate:
    """Returns the fate of the calling task."""
    task = asyncio.current_task()
    assert task is not None
    if task not in _fates:
        _fates[task] = Fate(task)
    return _fates[task]


async def iterate[T](stream: _althing.Stream[T], _owner: object) -> AsyncIterator[T]:
    """Yields the items of a stream, and keeps its owner, such as a session, open meanwhile."""
    while items := await wait(stream.next()):
        yield items.pop()
