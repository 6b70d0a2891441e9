"""A step of a saga, and its form in JSON."""

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from datetime import timedelta
from typing import Any

from .. import _exact_json
from ..errors import InvalidInput
from ..records import Duration
from ..tasks import Task


@dataclass(frozen=True)
class Step:
    """One step. An address is a task, a URL, `task:QUEUE/NAME`, or a wait such as `wait:30m`."""

    do: Task[..., Any] | str
    undo: Task[..., Any] | str | None = None
    """It also runs if `do` was refused, or has not answered."""
    body: Any = None
    """Plain JSON for both calls. The items of a dict are the arguments of a task."""
    _: KW_ONLY
    inputs: Mapping[str, int] = field(default_factory=dict)
    """Further items of the body, each with the index of the step whose result it gets."""
    after: Sequence[int] | None = None
    """The earlier steps that must complete first. The default is the previous step."""
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    """Those of its HTTP calls."""
    timeout: Duration | None = None
    """The time after which an attempt has failed: by default 10 seconds, or 60 for a task."""
    attempts: int | None = None
    """The failed attempts at `do` after which the saga is undone. By default there is no limit."""
    backoff: tuple[Duration, Duration] | None = None
    """The pause before the second attempt, and the limit up to which it doubles."""
    pivot: bool = False
    """It cannot be undone. Once it may have started, only its own refusal undoes the saga."""
    refusals: Sequence[int] = ()
    """The HTTP statuses besides 409 that refuse it."""
    callback: Duration | None = None
    """How long `Sagas.answer` may take, after the task has returned or the URL has said 202."""

    def _fields(self, index: int) -> dict[str, object]:
        earlier = [name for name, step in self.inputs.items() if step != index]
        return {
            "do": self._address(self.do, earlier),
            "undo": None if self.undo is None else self._address(self.undo, [*self.inputs]),
            "body": self.body,
            "inputs": dict(self.inputs),
            "after": None if self.after is None else [*self.after],
            "headers": dict(self.headers),
            "timeout_seconds": None if self.timeout is None else seconds(self.timeout),
            "pivot": self.pivot,
            "attempts": self.attempts,
            "refusals": [*self.refusals],
            "callback_seconds": None if self.callback is None else seconds(self.callback),
            "backoff_seconds": self.backoff and [seconds(it) for it in self.backoff],
        }

    def _address(self, target: object, inputs: list[str]) -> str:
        if isinstance(target, str):
            return target
        if not isinstance(target, Task):
            raise InvalidInput(f"{target!r} is no task or URL (decorate it with `Tasks.task`)")
        if isinstance(self.body, dict | None):
            _check_arguments(target, self.body or {}, inputs)
        return f"task:{target._rules.queue or target._tasks.name}/{target.name}"


def _check_arguments(task: Task[..., Any], body: dict[str, Any], inputs: list[str]) -> None:
    """An undo that cannot be called would otherwise show only at the first refusal."""
    try:
        task._signature.bind(**dict.fromkeys([*body, *inputs]))
    except TypeError as error:
        raise InvalidInput(f"the body does not fit `{task.name}`: {error}") from None
    arriving = _exact_json.arguments(_exact_json.encode({"kwargs": body}), task._signature)
    for name, value in body.items():
        if arriving[name] != value:
            hint = "use the types of JSON, or `Decimal` with that annotation"
            raise InvalidInput(f"`{name}` would not reach `{task.name}` unchanged ({hint})")


def seconds(time: Duration) -> float:
    return time.total_seconds() if isinstance(time, timedelta) else time
