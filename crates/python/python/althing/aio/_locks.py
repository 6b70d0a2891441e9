"""Locks and their guards."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from functools import wraps
from types import TracebackType
from typing import Any, Self

from .._base import Claim, GuardBase, LockBase, Session, encode, unless_failing
from .._callables import awaitable, completed, finished, refuse_generator
from ..errors import Busy
from ..records import Duration, Member
from ._loop import wait

# Watching for a loss costs a request, so a block that ends within these seconds does without.
_WATCH_DELAY = 0.05


class Guard(GuardBase):
    """A held claim. A loss cancels the body of its `async with` block, which raises `Lost`."""

    _has_cancelled = False

    async def release(self) -> None:
        """Releases the guard, or raises `Lost`."""
        if call := self._start_release():
            await wait(call)

    async def set_payload(self, payload: str | bytes) -> None:
        """Replaces what other clients see of this leader or member."""
        await wait(self._native.set_payload(encode(payload)))

    async def lost(self) -> bool:
        """Waits until the guard ends. Returns true if it is lost, and false if it is released."""
        return self._native.is_inherited or await wait(self._native.lost())

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Has the running loop call or await `callback` if the guard is lost before its release."""
        refuse_generator(callback)
        ending = self._native.lost()

        async def watch() -> None:
            if await wait(ending):
                result = callback()
                finished(await result if inspect.iscoroutine(result) else result)

        # The loop keeps the task alive through the future that it awaits.
        asyncio.create_task(watch(), name="althing-on-lost")  # noqa: RUF006

    async def __aenter__(self) -> Self:
        task = asyncio.current_task()
        assert task is not None

        def cancel_body() -> None:
            if not self._native.is_released:
                self._has_cancelled = task.cancel()

        self._timer = task.get_loop().call_later(_WATCH_DELAY, self.on_lost, cancel_body)
        return self

    async def __aexit__(
        self, kind: type | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if hasattr(self, "_timer"):
            self._timer.cancel()
        if self._has_cancelled:
            task = asyncio.current_task()
            # As in `asyncio.timeout`, a second cancellation from outside stays one.
            if task and task.uncancel() == 0 and kind is asyncio.CancelledError:
                error = None
        if kind is GeneratorExit:
            # The coroutine is being closed, perhaps after its loop, and cannot wait any more.
            self._start_release()
            return
        with unless_failing(error):
            await self.release()


class Lock(LockBase[Guard]):
    """A lock, one side of a read-write lock, or a semaphore. Tasks can share one object."""

    async def hold(self) -> Guard:
        """Acquires the lock and returns a guard, or raises `Busy` after the lock's `wait`."""
        return await self._hold(self._wait)

    async def acquire(self, blocking: bool = True, timeout: Duration | None = -1) -> bool:  # noqa: ASYNC109
        """Acquires the lock, and returns false if it is held for the whole wait."""
        try:
            self._keep(await self._hold(self._limit(blocking, timeout)))
        except Busy:
            return False
        return True

    async def release(self) -> None:
        """Releases `guard`, or raises `NotHeld` or `Lost`."""
        await self._take_guard().release()

    async def locked(self) -> bool:
        """Returns whether any client holds the lock."""
        return bool(await self.contenders())

    async def contenders(self) -> list[Member]:
        """Returns the holders and then the waiters, in order."""
        return await wait(self._resource.members())

    def _caller(self) -> Hashable:
        try:
            return asyncio.current_task()
        except RuntimeError:
            return None

    async def _hold(self, limit: Duration | None) -> Guard:
        call = self._start_acquire(limit)
        with self._waits.track(call):
            return Guard(await wait(call), self._session, self.name)

    def __call__[**P, T](
        self, function: Callable[P, Awaitable[T]]
    ) -> Callable[P, Coroutine[Any, Any, T]]:
        """Decorates an `async def`, so that each call runs within `async with` of this lock."""
        refuse_generator(function)

        @wraps(function)
        async def locked(*args: P.args, **kwargs: P.kwargs) -> T:
            async with self:
                return completed(await awaitable(function(*args, **kwargs)))

        return locked

    async def __aenter__(self) -> Guard:
        guard = await self.hold()
        self._guards[guard] = self._caller()
        return await guard.__aenter__()

    async def __aexit__(
        self, kind: type | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._take_guard().__aexit__(kind, error, traceback)


class ReadWriteLock:
    """A lock with one writer or any number of readers."""

    def __init__(self, session: Session, name: str, claim: Claim, limit: Duration | None) -> None:
        self.read = Lock(session, "rwlock", name, claim._replace(is_shared=True), limit)
        self.write = Lock(session, "rwlock", name, claim, limit)
