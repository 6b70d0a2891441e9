"""Locks and their guards."""

import threading
from collections.abc import Callable
from functools import wraps
from types import TracebackType
from typing import Self

from ._base import Claim, GuardBase, LockBase, Session, encode, unless_failing
from ._callables import completed, finished, require_plain
from .errors import Busy
from .records import Duration, Member


class Guard(GuardBase):
    """A held lock, permit, leadership or membership. A background thread renews its lease.

    A guard that is garbage-collected is released, with a warning.
    """

    def release(self) -> None:
        """Releases the guard. It does nothing the second time, or in a forked child.

        Raises:
            Lost: The guard was lost, so another client may have held the resource.
        """
        if call := self._start_release():
            call.wait()

    def set_payload(self, payload: str | bytes) -> None:
        """Replaces what other clients see of this leader or member."""
        self._native.set_payload(encode(payload)).wait()

    def lost(self) -> bool:
        """Blocks until the guard ends. Returns true if it is lost, and false if it is released."""
        return self._native.is_inherited or self._native.lost().wait()

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Has a new thread call `callback` if the guard is lost before it is released."""
        require_plain(callback)
        # The thread does not refer to the guard, which can still be garbage-collected.
        ending = self._native.lost()

        def watch() -> None:
            if ending.wait():
                finished(callback())

        threading.Thread(target=watch, name="althing-on-lost", daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with unless_failing(error):
            self.release()


class Lock(LockBase[Guard]):
    """A lock, one side of a read-write lock, or a semaphore. Waiters are served in order.

    `with lock as guard` acquires it, or raises `Busy` after the lock's `wait`. The end of the block
    raises `Lost` if the lock was lost meanwhile. Threads can share one object, which also has the
    methods of `threading.Lock`.
    """

    def hold(self) -> Guard:
        """Acquires the lock and returns a guard, which the caller releases.

        Raises:
            Busy: The lock was held for the whole `wait`.
        """
        return self._hold(self._wait)

    def acquire(self, blocking: bool = True, timeout: Duration | None = -1) -> bool:
        """Acquires the lock, and returns false if it is held for the whole wait.

        The default `timeout` is the lock's `wait`. `guard` has the fencing token afterwards. The
        lock stays held until `release` or the client's end, also without a reference to it.
        """
        try:
            self._keep(self._hold(self._limit(blocking, timeout)))
        except Busy:
            return False
        return True

    def release(self) -> None:
        """Releases `guard`.

        Raises:
            NotHeld: The lock is not acquired through this object.
            Lost: The lock was lost.
        """
        self._take_guard().release()

    def locked(self) -> bool:
        """Returns whether any client holds the lock."""
        return bool(self.contenders())

    def contenders(self) -> list[Member]:
        """Returns the holders and then the waiters, in order."""
        return self._resource.members().wait()

    def _hold(self, wait: Duration | None) -> Guard:
        call = self._start_acquire(wait)
        with self._waits.track(call):
            return Guard(call.wait(), self._session, self.name)

    def __call__[**P, T](self, function: Callable[P, T]) -> Callable[P, T]:
        """Decorates a plain function, so that each call runs in a `with` block of this lock."""
        require_plain(function)

        @wraps(function)
        def locked(*args: P.args, **kwargs: P.kwargs) -> T:
            with self:
                return completed(function(*args, **kwargs))

        return locked

    def __enter__(self) -> Guard:
        guard = self.hold()
        self._guards[guard] = self._caller()
        return guard

    def __exit__(
        self, kind: type | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._take_guard().__exit__(kind, error, traceback)


class ReadWriteLock:
    """A lock with one writer or any number of readers. Readers do not starve a writer."""

    def __init__(self, session: Session, name: str, claim: Claim, wait: Duration | None) -> None:
        self.read = Lock(session, "rwlock", name, claim._replace(is_shared=True), wait)
        self.write = Lock(session, "rwlock", name, claim, wait)
