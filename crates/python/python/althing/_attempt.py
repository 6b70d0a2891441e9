"""The running attempt of a task."""

from . import _althing
from ._base import DeliveryBase, QueueBase, printable
from .records import Duration


class Attempt(DeliveryBase):
    """What `althing.tasks.current` returns. A task that chooses its outcome here returns next."""

    def __init__(self, native: _althing.Attempt, queue: QueueBase) -> None:
        self._attempt = native
        self._queue = queue
        self.message = native.message
        self.body = self.message.body
        self.attempt = native.number
        self.token = native.token

    @property
    def held(self) -> bool:
        """Whether the lease is certainly still valid. Stop the work once it is not."""
        return self._attempt.is_held

    def done(self) -> None:
        """Completes the task."""
        self._attempt.done()

    def retry(self, reason: str, *, delay: Duration | None = None) -> None:
        """Fails the attempt. `delay` replaces the back-off."""
        self._attempt.retry(printable(reason), delay, None)

    def reject(self, reason: str) -> None:
        """Makes the task dead now, because another attempt cannot succeed."""
        self._attempt.reject(printable(reason))

    def postpone(self, reason: str, *, delay: Duration) -> None:
        """Runs the task again after `delay`, without counting this attempt."""
        self._attempt.postpone(delay, printable(reason))

    def release(self) -> None:
        """Gives the task back without counting this attempt."""
        self._attempt.release()

    def __del__(self) -> None:
        """Does nothing, because the worker holds the message."""
