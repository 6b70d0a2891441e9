"""Follows a task or a flow. The library has its record."""

import asyncio
import json
import math
import time
from collections.abc import Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Literal, overload

from .. import _althing, _codec
from ..aio import _loop
from ..errors import Aborted, InvalidInput, TaskFailed, Unknown, Unreachable
from ..records import Duration
from ._attempt import running
from ._stalls import deadlock_error

if TYPE_CHECKING:
    from ._declaring import Tasks

State = Literal["waiting", "running", "done", "failed", "cancelled", "expired", "unknown"]

# The seconds between two tries to reach the engine.
_CONNECT_PAUSE = 0.5
# The seconds between two looks for a deadlock, while a task waits for another.
_STALL_INTERVAL = 2.0


@dataclass(frozen=True)
class Status:
    """What has become of a task or a flow so far."""

    state: State
    progress: Any
    """What a task has last passed to `current().set_progress`."""
    reason: str | None
    """Why it has failed."""


class Submitted[Returned = Any]:
    """A task or a flow that was sent."""

    id: str

    def __init__(
        self, tasks: "Tasks", id: str, task: str | None, queues: list[str], keeps_result: bool
    ) -> None:
        if task is None:
            tracker = _althing.Tracker.of_flow(id)
        else:
            tracker = _althing.Tracker.of_task(id, task, queues, keeps_result)
        self._follow(tasks, tracker, keeps_result, queues)

    @classmethod
    def _of(
        cls, tasks: "Tasks", tracker: _althing.Tracker, keeps_result: bool, queues: list[str]
    ) -> "Submitted[Any]":
        submitted = cls.__new__(cls)
        submitted._follow(tasks, tracker, keeps_result, queues)
        return submitted

    def _follow(
        self, tasks: "Tasks", tracker: _althing.Tracker, keeps_result: bool, queues: list[str]
    ) -> None:
        self.id = tracker.id
        self._tasks = tasks
        self._tracker = tracker
        self._keeps_result = keeps_result
        self._queues = queues

    def cancel(self) -> bool:
        """Deletes the task or a flow's steps, also running ones. Returns whether there was any."""
        is_withdrawn = self._tasks._withdraw_eager(self.id)
        return self._tracker.cancel(self._tasks._connection).wait() or is_withdrawn

    def status(self) -> Status:
        """Returns its state and its progress. A task has them only with `keep_result`."""
        return _status(self._tracker.status(self._tasks._connection).wait())

    async def status_async(self) -> Status:
        """Like `status`, for asyncio."""
        return _status(await _loop.wait(self._tracker.status(self._tasks._connection)))

    def done(self) -> bool:
        """Returns whether `result` would not wait."""
        return self._tracker.status(self._tasks._connection).wait().has_ended

    @overload
    def result[T](
        self: "Submitted[Coroutine[Any, Any, T]]", timeout: Duration | None = None
    ) -> T: ...

    @overload
    def result(self, timeout: Duration | None = None) -> Returned: ...

    def result(self, timeout: Duration | None = None) -> Any:
        """Waits for what the task has returned.

        Raises:
            TaskFailed: The task is dead, cancelled or expired.
            Unknown: Its result has expired, or was never stored.
            TimeoutError: It has not ended in time.
            Deadlock: The caller is a task, and keeps this one from starting.
        """
        wait = _Wait(self, timeout)
        with wait.announced():
            while not wait.status:
                with wait.tolerating_outages():
                    wait.status = wait.for_end().wait()
                    if look := wait.for_deadlock():
                        wait.is_deadlock = look.wait()
                time.sleep(wait.pause())
        return _value(wait.status)

    @overload
    async def result_async[T](
        self: "Submitted[Coroutine[Any, Any, T]]",
        timeout: Duration | None = None,  # noqa: ASYNC109
    ) -> T: ...

    @overload
    async def result_async(self, timeout: Duration | None = None) -> Returned: ...  # noqa: ASYNC109

    async def result_async(self, timeout: Duration | None = None) -> Any:  # noqa: ASYNC109
        """Like `result`, for asyncio."""
        wait = _Wait(self, timeout)
        with wait.announced():
            while not wait.status:
                with wait.tolerating_outages():
                    wait.status = await _loop.wait(wait.for_end())
                    if look := wait.for_deadlock():
                        wait.is_deadlock = await _loop.wait(look)
                await asyncio.sleep(wait.pause())
        return _value(wait.status)

    def __repr__(self) -> str:
        return f"<Submitted {self.id}>"


class _Wait:
    """The library waits through an outage, but only once it has connected."""

    def __init__(self, submitted: Submitted, timeout: Duration | None) -> None:
        if not submitted._keeps_result:
            raise InvalidInput("no result is kept (pass `keep_result=` to the task or the flow)")
        limit = seconds(timeout)
        self.status: _althing.Status | None = None
        self.is_deadlock = False
        self._submitted = submitted
        self._end = math.inf if limit is None else time.monotonic() + limit
        self._outage: Exception | None = None

        self._attempt = attempt = running.get(None)
        self._stalls = attempt._stalls if attempt and limit is None else None
        self._is_local = bool(attempt and attempt.is_local and submitted._tasks._is_local)

    def announced(self) -> AbstractContextManager[None]:
        if not (self._attempt and self._attempt._stalls):
            return nullcontext()
        if not self._stalls:
            return self._attempt._stalls.waiting_for_a_time()
        return self._stalls.waiting(self._attempt, self._submitted._queues)

    @contextmanager
    def tolerating_outages(self) -> Iterator[None]:
        self._outage = None
        try:
            yield
        except (Unreachable, Unknown) as error:
            self._outage = error

    def for_end(self) -> "_althing.Call[_althing.Status | None]":
        rest = max(self._end - time.monotonic(), 0) if self._end < math.inf else None
        if self._is_local or self._stalls:
            rest = 0 if self._is_local else _STALL_INTERVAL
        return self._submitted._tracker.wait(self._submitted._tasks._connection, rest)

    def for_deadlock(self) -> "_althing.Call[bool] | None":
        stall = self._stalls.present() if self._stalls and not self.status else None
        return stall.is_deadlock(self._submitted._tasks._connection) if stall else None

    def pause(self) -> float:
        id = self._submitted.id
        if self.status:
            return 0
        if self._is_local:
            raise deadlock_error(id, "without a worker it runs after the task that waits for it")
        if self.is_deadlock:
            raise deadlock_error(id, "each worker of its queue is full of tasks that wait")

        rest = self._end - time.monotonic()
        if rest <= 0 or not (self._outage or self._stalls):
            raise TimeoutError(f"the task {id} has no result yet") from self._outage
        return min(rest, _CONNECT_PAUSE) if self._outage else 0


def seconds(time: Duration | None) -> float | None:
    if isinstance(time, bool):
        raise InvalidInput(f"`{time}` is no time (write the seconds, such as 3600)")
    return time.total_seconds() if isinstance(time, timedelta) else time


def _status(found: _althing.Status) -> Status:
    progress = found.progress and json.loads(found.progress)
    return Status(found.state, progress, found.failure[0] if found.failure else None)


def _value(status: _althing.Status) -> Any:
    try:
        return _codec.decode(status.result())
    except Aborted as ending:
        error = TaskFailed(*ending.args)
    if status.failure and (traceback := status.failure[1]):
        error.add_note(traceback)
    raise error
