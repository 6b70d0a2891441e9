"""The lock API of `redis.asyncio`. `althing.compat` describes how it differs."""

import asyncio
import math
import uuid
from contextlib import suppress
from types import TracebackType
from typing import Self

from redis.exceptions import LockError, LockNotOwnedError, RedisError

from .._redis_lock import RedisLockBase, Wait
from ..errors import Busy, Lost
from . import _loop
from ._locks import Guard, Lock

__all__ = ["LockError", "LockNotOwnedError", "RedisLock", "redis_lock"]


class RedisLock(RedisLockBase[Guard]):
    """A lock with the arguments, methods and exceptions of `redis.asyncio.lock.Lock`."""

    _is_async = True

    async def acquire(
        self,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
        *,
        sleep: float | None = None,
    ) -> bool:
        """Acquires the lock, and returns false if it stays held."""
        wait, key = self._wait(blocking, blocking_timeout), self._new_key(sleep)
        guard = await self._hold(wait)
        if guard is None:
            return False
        # An interruption deletes only a key with this token. A caller's token can be shared.
        unique = uuid.uuid4().hex
        token = unique if token is None else token
        try:
            is_held = key is None or await key.acquire(blocking_timeout=wait.rest(), token=token)
        except BaseException as error:
            guard._start_release()
            if isinstance(error, asyncio.CancelledError):
                with suppress(RedisError):
                    await key.do_release(unique)
            raise
        if is_held:
            self._keep(guard, key)
        else:
            with self._translating(), suppress(Lost):
                await guard.release()
        return is_held

    async def release(self) -> None:
        """Releases the lock. Raises `LockNotOwnedError` if it was lost."""
        guard, key = self._take()
        with self._translating():
            try:
                if key is not None:
                    await key.release()
            finally:
                if call := self._start_release(guard):
                    await _loop.wait(call)

    async def locked(self) -> bool:
        """Returns whether any client holds the lock."""
        with self._translating():
            return await self._lock(0).locked() or bool(
                (key := self._new_key()) and await key.locked()
            )

    async def owned(self) -> bool:
        """Returns whether this object holds the lock."""
        held = self._own()
        return held is not None and held.guard.held and (held.key is None or await held.key.owned())

    async def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        """Checks that the lock is held, and adds to the time that it lasts if left unreleased."""
        if key := self._extend(additional_time, replace_ttl).key:
            await key.extend(additional_time, replace_ttl)
        return True

    async def reacquire(self) -> bool:
        """Checks that the lock is held, and restarts its `timeout`."""
        return await self.extend(self.timeout or math.inf, replace_ttl=True)

    def _lock(self, wait: float | None) -> Lock:
        return Lock(self._link.session, "lock", self.name, self._claim(), wait)

    async def _hold(self, wait: Wait) -> Guard | None:
        for seconds in wait.attempts():
            with self._translating(), suppress(Busy):
                return await self._lock(seconds).hold()
        return None

    async def __aenter__(self) -> Self:
        if not await self.acquire():
            raise self._busy_error()
        return self

    async def __aexit__(
        self, kind: type | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with suppress(*([] if self.raise_on_release_error else [LockError])):
            await self.release()


redis_lock = RedisLock
