"""Follows a task or a flow. The library has its record."""

import asyncio
import json
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Literal

from .. import _althing, _codec
from ..aio import _loop
from ..errors import Aborted, InvalidInput, TaskFailed, Unknown, Unreachable
from ..records import Duration

if TYPE_CHECKING:
    from ._declaring import Tasks

State = Literal["waiting", "running", "done", "failed", "cancelled", "expired", "unknown"]

# The seconds between two tries to reach the engine.
_CONNECT_PAUSE = 0.5


@dataclass(frozen=True)
class Status:
    """What has become of a task or a flow so far."""

    state: State
    progress: Any
    """What a task has last passed to `current().set_progress`."""
    reason: str | None
    """Why it has failed."""


class Submitted:
    """A task or a flow that was sent."""

    id: str

    def __init__(
        self, tasks: "Tasks", id: str, task: str | None, queues: list[str], keeps_result: bool
    ) -> None:
        if task is None:
            tracker = _althing.Tracker.of_flow(id)
        else:
            tracker = _althing.Tracker.of_task(id, task, queues, keeps_result)
        self._follow(tasks, tracker, keeps_result)

    @classmethod
    def _of(cls, tasks: "Tasks", tracker: _althing.Tracker, keeps_result: bool) -> "Submitted":
        submitted = cls.__new__(cls)
        submitted._follow(tasks, tracker, keeps_result)
        return submitted

    def _follow(self, tasks: "Tasks", tracker: _althing.Tracker, keeps_result: bool) -> None:
        self.id = tracker.id
        self._tasks = tasks
        self._tracker = tracker
        self._keeps_result = keeps_result

    def cancel(self) -> bool:
        """Deletes the task or a flow's steps, also running ones. Returns whether there was any."""
        return self._tracker.cancel(self._tasks._connection).wait()

    def status(self) -> Status:
        """Returns its state and its progress. A task has them only with `keep_result`."""
        return _status(self._tracker.status(self._tasks._connection).wait())

    async def status_async(self) -> Status:
        """Like `status`, for asyncio."""
        return _status(await _loop.wait(self._tracker.status(self._tasks._connection)))

    def done(self) -> bool:
        """Returns whether `result` would not wait."""
        return self._tracker.status(self._tasks._connection).wait().has_ended

    def result(self, timeout: Duration | None = None) -> Any:
        """Waits for what the task has returned.

        Raises:
            TaskFailed: The task is dead, cancelled or expired.
            Unknown: Its result has expired, or was never stored.
            TimeoutError: It has not ended in time.
        """
        wait = _Wait(self, timeout)
        while not wait.status:
            with wait.round() as call:
                wait.status = call.wait()
            time.sleep(wait.pause())
        return _value(wait.status)

    async def result_async(self, timeout: Duration | None = None) -> Any:  # noqa: ASYNC109
        """Like `result`, for asyncio."""
        wait = _Wait(self, timeout)
        while not wait.status:
            with wait.round() as call:
                wait.status = await _loop.wait(call)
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
        self._submitted = submitted
        self._end = math.inf if limit is None else time.monotonic() + limit
        self._outage: Exception | None = None

    @contextmanager
    def round(self) -> "Iterator[_althing.Call[_althing.Status | None]]":
        rest = max(self._end - time.monotonic(), 0) if self._end < math.inf else None
        self._outage = None
        try:
            yield self._submitted._tracker.wait(self._submitted._tasks._connection, rest)
        except (Unreachable, Unknown) as error:
            self._outage = error

    def pause(self) -> float:
        rest = self._end - time.monotonic()
        if self.status:
            return 0
        if rest <= 0 or self._outage is None:
            raise TimeoutError(f"the task {self._submitted.id} has no result yet") from self._outage
        return min(rest, _CONNECT_PAUSE)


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
