"""What a run needs to know of the way in which its calls travel."""

from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Any, NamedTuple, Protocol

from . import _althing
from ._pool.machines import Machines
from .records import Duration

Function = Callable[..., Any]


class Settings(NamedTuple):
    """The arguments of an executor."""

    name: str
    slots: int | None
    lease: Duration
    is_pickled: bool
    machines: Machines
    resumes: bool
    initializer: tuple[Function, tuple[Any, ...]] | None
    """With its arguments."""


class Request(NamedTuple):
    """A call as the program has written it."""

    function: Function
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    batch: dict[object, Any] | None = None
    """Room for what the calls of one `map` share, if no value changes between them."""
    position: int | None = None
    """That within its `map`."""


class Result(NamedTuple):
    value: Any
    parcel: Any = None
    """The form in which it can be the argument of another call."""


class Packed(Protocol):
    """A call that no change of its arguments reaches any more."""

    needs: Sequence[Future[Any]]
    """The futures that must have their results before the methods are called."""

    def key(self) -> str:
        """Returns what an equal call has too, also in another process."""

    def enter(self, ticket: dict[str, Any]) -> str:
        """Returns the input of its task, which has the fields of `ticket`."""


class Carrier(Protocol):
    """Takes the calls of one run to the workers."""

    answers: _althing.Stream[tuple[int, str | None, str | None]]
    """The number of each finished call, its output, and why it has failed."""

    def pack(self, request: Request) -> Packed: ...

    def result(self, output: str | None) -> Result: ...

    def is_current(self, output: str) -> bool:
        """Returns whether the output of an earlier run can serve an equal call."""

    def exception(self, output: str | None, reason: str) -> BaseException: ...

    def withdraw(self, numbers: list[int], ends_running: bool) -> list[int]:
        """Cancels those of these calls that wait or that it may and can end, and returns them."""

    def is_waiting(self, number: int) -> bool:
        """Returns whether a call is known not to have started."""

    def stop(self) -> None:
        """Ends the answers and the work, without waiting."""

    def close(self) -> None:
        """Waits until the work has ended, and raises its error."""
