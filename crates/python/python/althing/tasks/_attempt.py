"""The running attempt of a task."""

import json
import logging
from collections.abc import Mapping
from contextvars import ContextVar
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Literal

from .. import _althing, _codec, _exact_json
from .._alarm import REASON
from .._base import DeliveryBase, QueueBase, printable
from ..errors import InvalidInput, TimeLimitExceeded
from ..records import Duration

if TYPE_CHECKING:
    from ._declaring import Task
    from ._local import LocalAttempt
    from ._stalls import Stalls

log = logging.getLogger("althing.tasks")
running: ContextVar["Attempt"] = ContextVar("althing.tasks.current")


def current() -> "Attempt":
    """Returns the attempt of the running task: its `message`, `attempt`, `token` and `held`."""
    try:
        return running.get()
    except LookupError:
        raise InvalidInput("no worker runs this call (send the task instead)") from None


class Retry(Exception):
    """Fails an attempt, whatever `retry_on` says. `delay` replaces the back-off."""

    def __init__(self, reason: object = "", *, delay: Duration | None = None) -> None:
        super().__init__(reason)
        time = delay if isinstance(delay, timedelta | None) else timedelta(seconds=delay)
        self.delay = time and max(time, timedelta())


class Refused(Exception):
    """Refuses a step with this reason, so that its saga is undone. Any other task is dead."""


class SoftTimeLimitExceeded(Exception):
    """Reaches a task once at its `soft_time_limit`. The task may catch it, and return."""

    # Another thread can throw only a class.
    def __init__(self, reason: str = "the attempt exceeded its soft time limit") -> None:
        super().__init__(reason)


class Interrupted(BaseException):
    """Ends a task whose lease is lost, or whose worker stops. `except Exception` lets it pass."""


class Attempt(DeliveryBase):
    """What `althing.tasks.current` returns. A task that chooses its outcome here returns next."""

    _stalls: "Stalls | None" = None
    """Set by a worker."""
    _is_on_loop = False
    """Whether it has left its thread for the event loop."""

    def __init__(
        self,
        native: "_althing.Attempt | LocalAttempt",
        tasks: "Mapping[str, Task[..., Any]]",
        queue: QueueBase,
    ) -> None:
        self._attempt = native
        self._queue = queue
        self._choice: Literal["done", "again", "dead"] | None = None
        self.message = native.message
        self.body = self.message.body
        call = json.loads(self.body.decode())
        self.task: str = _althing.task_name(call["task"])
        self._task = tasks.get(self.task) or tasks[_althing.FRAMEWORK_TASK]
        self._operation = self.message.headers.get("althing-operation")
        """Only a step of a saga has one."""
        if self._operation:
            call["kwargs"] = _exact_json.arguments(self.body, self._task._signature)
        self._decoded: dict[str, Any] | None = None if _codec.TYPES in call else call
        self.attempt = native.number
        self.token = native.token
        self.queue = queue.name
        self.id = self.message.id or ""
        self.is_last = native.is_last
        self.is_local = not isinstance(native, _althing.Attempt)
        """Whether it runs in its sender, as in a test."""
        self.result: Any = None
        """What the task has returned, for a hook."""

    @property
    def args(self) -> list[Any]:
        """The arguments without a name."""
        return list(self._call["args"])

    @property
    def kwargs(self) -> dict[str, Any]:
        """The arguments with a name."""
        return dict(self._call["kwargs"])

    @property
    def held(self) -> bool:
        """Whether the lease is certainly still valid. Stop the work once it is not."""
        return self._attempt.is_held

    def is_final(self, error: BaseException) -> bool:
        """Returns whether the task is dead if this attempt ends with `error`."""
        if self._choice or isinstance(error, Interrupted):
            return self._choice == "dead"
        if self._operation:
            # Another error can follow the step's commit, so it proves no refusal.
            return isinstance(error, Refused)
        retried = (Retry, TimeLimitExceeded, self._task._rules.retry_on)
        return self.is_last or isinstance(error, Refused) or not isinstance(error, retried)

    def _interruption(self) -> BaseException | None:
        """Returns the exception with which it must end, once its worker has decided that."""
        ending = self._attempt.ending if isinstance(self._attempt, _althing.Attempt) else None
        if ending is None:
            return None
        return TimeLimitExceeded(REASON) if ending == "time limit" else Interrupted(ending)

    def set_progress(self, progress: object) -> None:
        """Puts plain JSON into the record of the task or its flow, without waiting for that."""
        self._attempt.set_progress(json.dumps(progress, allow_nan=False))

    def done(self) -> None:
        """Completes the task."""
        # Its result is still to come.
        if self._operation or not self._attempt.takes_result:
            self._attempt.done()
        self._choice = "done"

    def retry(self, reason: str, *, delay: Duration | None = None) -> None:
        """Fails the attempt. `delay` replaces the back-off."""
        self._attempt.retry(printable(reason), delay, None, None)
        self._choice = "dead" if self.is_last else "again"

    def reject(self, reason: str) -> None:
        """Makes the task dead now, because another attempt cannot succeed."""
        self._attempt.reject(printable(reason), None, None)
        self._choice = "dead"

    def postpone(self, reason: str, *, delay: Duration) -> None:
        """Runs the task again after `delay`, without counting this attempt."""
        self._attempt.postpone(delay, printable(reason))
        self._choice = "again"

    def pause_queue(self, reason: str, *, delay: Duration) -> None:
        """Like `postpone`, and no task of its queue starts meanwhile, as after HTTP 429."""
        self._attempt.pause_queue(delay, printable(reason))
        self._choice = "again"

    def release(self) -> None:
        """Gives the task back without counting this attempt."""
        self._attempt.release()
        self._choice = "again"

    @property
    def _call(self) -> dict[str, Any]:
        """It is decoded late, so that the hooks see a type that this process lacks."""
        if self._decoded is None:
            self._decoded = _codec.decode(self.body)
        return self._decoded

    def __del__(self) -> None:
        """Does nothing, because the worker holds the message."""
