"""The lock API of redis-py, for trying Althing by changing one import."""

import math
import uuid
from contextlib import suppress
from types import TracebackType
from typing import Self

from redis.exceptions import LockError, LockNotOwnedError, RedisError

from ._locks import Guard, Lock
from ._redis_lock import RedisLockBase, Wait
from .errors import Busy, Lost

__all__ = ["LockError", "LockNotOwnedError", "RedisLock", "redis_lock"]


class RedisLock(RedisLockBase[Guard]):
    """A lock with the arguments, methods and exceptions of `redis.lock.Lock`.

    It differs in three ways:

    - It excludes redis-py's own lock of the same name only with `with_key=True`.
    - `timeout` is a lease that renews itself while the program has this object. A lock that is
      left unreleased ends at its `timeout`, also after the program's exit. Without a `timeout`, it
      ends at the exit, or 10 seconds after a crash.
    - Waiters are notified in order, so `sleep` has no effect.

    `redis` is a client of redis-py or of Althing. A failure of the engine is both a `RedisError`
    and an `althing.Error`.
    """

    _is_async = False

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
    ) -> bool:
        """Acquires the lock, and returns false if it stays held."""
        wait, key = self._wait(blocking, blocking_timeout), self._new_key(sleep)
        guard = self._hold(wait)
        if guard is None:
            return False
        # An interruption deletes only a key with this token. A caller's token can be shared.
        unique = uuid.uuid4().hex
        token = unique if token is None else token
        try:
            is_held = key is None or key.acquire(blocking_timeout=wait.rest(), token=token)
        except BaseException as error:
            guard._start_release()
            if not isinstance(error, RedisError):
                with suppress(RedisError):
                    key.do_release(unique)
            raise
        if is_held:
            self._keep(guard, key)
        else:
            with self._translating(), suppress(Lost):
                guard.release()
        return is_held

    def release(self) -> None:
        """Releases the lock. Raises `LockNotOwnedError` if it was lost."""
        guard, key = self._take()
        with self._translating():
            try:
                if key is not None:
                    key.release()
            finally:
                if call := self._start_release(guard):
                    call.wait()

    def locked(self) -> bool:
        """Returns whether any client holds the lock."""
        with self._translating():
            return self._lock(0).locked() or bool((key := self._new_key()) and key.locked())

    def owned(self) -> bool:
        """Returns whether this object holds the lock."""
        held = self._own()
        return held is not None and held.guard.held and (held.key is None or held.key.owned())

    def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        """Checks that the lock is held, and adds to the time that it lasts if left unreleased."""
        if key := self._extend(additional_time, replace_ttl).key:
            key.extend(additional_time, replace_ttl)
        return True

    def reacquire(self) -> bool:
        """Checks that the lock is held, and restarts its `timeout`."""
        return self.extend(self.timeout or math.inf, replace_ttl=True)

    def _lock(self, wait: float | None) -> Lock:
        return Lock(self._link.session, "lock", self.name, self._claim(), wait)

    def _hold(self, wait: Wait) -> Guard | None:
        for seconds in wait.attempts():
            with self._translating(), suppress(Busy):
                return self._lock(seconds).hold()
        return None

    def __enter__(self) -> Self:
        if not self.acquire():
            raise self._busy_error()
        return self

    def __exit__(
        self, kind: type | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with suppress(*([] if self.raise_on_release_error else [LockError])):
            self.release()


redis_lock = RedisLock
