"""What the blocking and the asyncio `redis_lock` share: everything that does not wait."""

import inspect
import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any, NamedTuple

from redis.exceptions import LockError, LockNotOwnedError

from . import _althing
from ._base import Claim, GuardBase
from ._redis_py import link_of
from .errors import InvalidInput, Lost

# redis-py raises within seconds in an outage, and a release would wait for the whole lease.
_RELEASE_SECONDS = 5


class Held[G: GuardBase](NamedTuple):
    """One acquisition."""

    guard: G
    key: Any
    """The lock of redis-py that it holds too, if any."""


class Wait:
    """The time that an acquisition has left."""

    def __init__(self, seconds: float | None) -> None:
        self._end = None if seconds is None else time.monotonic() + seconds

    def rest(self) -> float | None:
        """Returns the seconds, or `None` if there is no limit."""
        return None if self._end is None else max(self._end - time.monotonic(), 0)

    def attempts(self) -> Iterator[float | None]:
        """Yields the wait of each request. Only the first, which has none, notices an outage."""
        yield 0
        if (rest := self.rest()) != 0:
            yield rest


class RedisLockBase[G: GuardBase]:
    """The settings and the local state of a `redis_lock`."""

    _is_async: bool

    def __init__(
        self,
        redis: object,
        name: str | bytes,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
        raise_on_release_error: bool = True,
        *,
        with_key: bool = False,
    ) -> None:
        if with_key and not self._can_take_keys(redis):
            library = "redis.asyncio" if self._is_async else "redis"
            raise InvalidInput(f"`with_key` needs a client of `{library}` (pass that instead)")
        self.name = name.decode(errors="backslashreplace") if isinstance(name, bytes) else name
        self._key_name = name
        self.timeout = timeout
        self.sleep = sleep
        self.blocking = blocking
        self.blocking_timeout = blocking_timeout
        self.raise_on_release_error = raise_on_release_error
        self._link = link_of(redis)
        self._key_client: Any = redis if with_key else None
        self._local = threading.local() if thread_local else SimpleNamespace()

    @property
    def fencing_token(self) -> int:
        """The fencing token of the held lock, which redis-py does not have."""
        return self._held("read the token of").guard.token

    def _can_take_keys(self, redis: object) -> bool:
        """A pipeline, or a client of the other kind, would report a key that it has not taken."""
        execute = getattr(redis, "execute_command", None)
        is_client = execute is not None and not hasattr(redis, "execute")
        return is_client and inspect.iscoroutinefunction(execute) == self._is_async

    def _claim(self) -> Claim:
        return Claim(self.timeout or 10)

    def _wait(self, blocking: bool | None, blocking_timeout: float | None) -> Wait:
        if not (self.blocking if blocking is None else blocking):
            return Wait(0)
        return Wait(self.blocking_timeout if blocking_timeout is None else blocking_timeout)

    def _new_key(self, sleep: float | None = None) -> Any:
        if self._key_client is None:
            return None
        sleep = self.sleep if sleep is None else sleep
        return self._key_client.lock(self._key_name, self.timeout, sleep, thread_local=False)

    def _start_release(self, guard: G) -> _althing.Call[object] | None:
        return (
            None if guard._native.is_inherited else guard._native.release_within(_RELEASE_SECONDS)
        )

    def _keep(self, guard: G, key: object) -> None:
        guard._kept_until = time.monotonic() + (self.timeout or math.inf)
        self._local.held = Held(guard, key)

    def _own(self) -> Held[G] | None:
        return getattr(self._local, "held", None)

    def _held(self, action: str) -> Held[G]:
        held = self._own()
        if held is None:
            raise LockError(f"cannot {action} a lock that is not acquired", lock_name=self.name)
        return held

    def _take(self) -> Held[G]:
        held, self._local.held = self._held("release"), None
        return held

    def _extend(self, additional_time: float, replace_ttl: bool) -> Held[G]:
        held = self._held("extend")
        if self.timeout is None:
            raise LockError("cannot extend a lock without a timeout", lock_name=self.name)
        with self._translating():
            held.guard.check()
        rest = 0 if replace_ttl else held.guard._kept_seconds()
        held.guard._kept_until = time.monotonic() + rest + additional_time
        return held

    def _busy_error(self) -> LockError:
        return LockError("the lock was held for the whole wait", lock_name=self.name)

    @contextmanager
    def _translating(self) -> Iterator[None]:
        with self._link.translating():
            try:
                yield
            except Lost as error:
                raise LockNotOwnedError(str(error), lock_name=self.name) from error
