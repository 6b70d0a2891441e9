"""Tells the library when all tasks of a process wait for the results of others."""

import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from .. import _althing
from ..errors import Error

if TYPE_CHECKING:
    from ._attempt import Attempt


class Deadlock(Error, TimeoutError):
    """A task waits for the result of another, which cannot start before it has returned."""


def deadlock_error(id: str, cause: str) -> Deadlock:
    hint = "combine the tasks with `chain` or `group`"
    return Deadlock(f"the task {id} cannot start, because {cause} ({hint})")


class Stalls:
    """The waits of one process of a worker."""

    def __init__(
        self,
        worker: _althing.Worker,
        running: Callable[[], Collection["Attempt"]],
        threads: int,
        slots: int,
    ) -> None:
        self._worker = worker
        self._running = running
        self._threads = threads
        self._slots = slots
        self._waits: dict[object, tuple[Attempt, list[str]]] = {}
        self._timed_waits: set[object] = set()
        self._stall: _althing.Stall | None = None
        self._mutex = threading.RLock()

    @contextmanager
    def waiting(self, attempt: "Attempt", queues: list[str]) -> Iterator[None]:
        """Surrounds a wait without a timeout, for a task in one of these queues."""
        wait = object()
        try:
            with self._mutex:
                self._waits[wait] = attempt, queues
                self._stall = None
            yield
        finally:
            with self._mutex:
                self._waits.pop(wait, None)
                self._stall = None

    @contextmanager
    def waiting_for_a_time(self) -> Iterator[None]:
        """Surrounds a wait that ends by itself, and so is no part of a deadlock."""
        self._timed_waits.add(wait := object())
        try:
            yield
        finally:
            self._timed_waits.discard(wait)

    @property
    def has_waits(self) -> bool:
        return bool(self._waits or self._timed_waits)

    def present(self) -> _althing.Stall | None:
        """Returns `None` while this process can start or end a task by itself."""
        with self._mutex:
            waiting = {attempt for attempt, _ in self._waits.values()}
            blocked_threads = sum(not it._is_on_loop for it in waiting)
            is_full = blocked_threads >= self._threads or len(waiting) >= self._slots

            if not (is_full and waiting.issuperset(self._running())):
                self._stall = None
            elif not self._stall:
                queues = {queue for _, own in self._waits.values() for queue in own}
                self._stall = self._worker.stall(queues)
            return self._stall
