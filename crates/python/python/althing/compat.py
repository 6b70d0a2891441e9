"""The lock API of redis-py, for trying Althing by changing one import."""

import math
import threading
import time
from types import SimpleNamespace, TracebackType
from typing import Self

from redis import Redis, RedisCluster
from redis.exceptions import LockError, LockNotOwnedError

from ._client import Client
from ._locks import Guard
from ._redis_py import link_of
from .errors import Busy, Lost

__all__ = ["LockError", "LockNotOwnedError", "RedisLock", "redis_lock"]


class RedisLock:
    """A lock with the arguments, methods and exceptions of `redis.lock.Lock`.

    It differs in three ways:

    - It does not exclude redis-py's own lock of the same name. Switch all programs together.
    - `timeout` is a lease that renews itself while the program has this object. A lock that is
      left unreleased ends at its `timeout`, also after the program's exit. Without a `timeout`, it
      ends at the exit, or 10 seconds after a crash.
    - Waiters are notified in order, so `sleep` has no effect.

    `redis` is a client of redis-py or of Althing. A failure of the engine is both a `RedisError`
    and an `althing.Error`.
    """

    def __init__(
        self,
        redis: Redis | RedisCluster | Client,
        name: str | bytes,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
        raise_on_release_error: bool = True,
    ) -> None:
        self.name = name.decode() if isinstance(name, bytes) else name
        self.timeout = timeout
        self.sleep = sleep
        self.blocking = blocking
        self.blocking_timeout = blocking_timeout
        self.raise_on_release_error = raise_on_release_error
        self._link = link_of(redis)
        self._local = threading.local() if thread_local else SimpleNamespace()

    @property
    def fencing_token(self) -> int:
        """The fencing token of the held lock, which redis-py does not have."""
        return self._guard("read the token of").token

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
    ) -> bool:
        """Acquires the lock, and returns false if it stays held. `token` has no effect."""
        wait = self.blocking_timeout if blocking_timeout is None else blocking_timeout
        if not (self.blocking if blocking is None else blocking):
            wait = 0
        start = time.monotonic()
        # A request that waits would also wait for an unreachable server.
        guard = self._hold(0)
        if guard is None and wait is None:
            guard = self._hold(None)
        elif guard is None and wait is not None and (rest := wait - time.monotonic() + start) > 0:
            guard = self._hold(rest)
        if guard is None:
            return False
        guard._kept_until = time.monotonic() + (self.timeout or math.inf)
        self._local.guard = guard
        return True

    def release(self) -> None:
        """Releases the lock. Raises `LockNotOwnedError` if it was lost."""
        guard, self._local.guard = self._guard("release"), None
        with self._link.translating():
            try:
                guard.release()
            except Lost as error:
                raise LockNotOwnedError(str(error), lock_name=self.name) from error

    def locked(self) -> bool:
        """Returns whether any client holds the lock."""
        with self._link.translating():
            return self._link.client.lock(self.name).locked()

    def owned(self) -> bool:
        """Returns whether this object holds the lock."""
        guard: Guard | None = getattr(self._local, "guard", None)
        return guard is not None and guard.held

    def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        """Checks that the lock is held, and adds to the time that it lasts if left unreleased."""
        guard = self._guard("extend")
        if self.timeout is None:
            raise LockError("cannot extend a lock without a timeout", lock_name=self.name)
        try:
            guard.check()
        except Lost as error:
            raise LockNotOwnedError(str(error), lock_name=self.name) from error
        rest = 0 if replace_ttl else guard._kept_seconds()
        guard._kept_until = time.monotonic() + rest + additional_time
        return True

    def reacquire(self) -> bool:
        """Checks that the lock is held, and restarts its `timeout`."""
        return self.extend(self.timeout or math.inf, replace_ttl=True)

    def _hold(self, wait: float | None) -> Guard | None:
        with self._link.translating():
            try:
                return self._link.client.lock(self.name, wait=wait, lease=self.timeout or 10).hold()
            except Busy:
                return None

    def _guard(self, action: str) -> Guard:
        guard: Guard | None = getattr(self._local, "guard", None)
        if guard is None:
            raise LockError(f"cannot {action} a lock that is not acquired", lock_name=self.name)
        return guard

    def __enter__(self) -> Self:
        if not self.acquire():
            raise LockError("the lock was held for the whole wait", lock_name=self.name)
        return self

    def __exit__(
        self, kind: type | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            self.release()
        except LockError:
            if self.raise_on_release_error:
                raise


redis_lock = RedisLock
