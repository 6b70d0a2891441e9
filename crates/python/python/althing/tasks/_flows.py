"""Describes tasks that run after each other, or beside each other. The library runs them."""

import uuid
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, NamedTuple

from .. import _althing
from ..errors import InvalidInput
from ..records import Duration, Message
from . import _hooks, _transport
from ._results import Submitted, seconds
from ._transport import Parcel

if TYPE_CHECKING:
    from ._declaring import Tasks

_GROUP_MAX = 10_000


class Call(NamedTuple):
    task: str
    queue: str
    message: Message
    """That of a plain call, without an expiry."""
    version: int
    takes_input: bool
    expires: Duration | None
    arguments: tuple[tuple[object, ...], dict[str, object]]


Stage = Call | list["list[Stage]"]
"""A step, or a group of chains."""


class Options(NamedTuple):
    token: str
    id: str | None
    keep: float | None
    retention: float | None
    on_failure: Call | None
    is_for_transaction: bool


@dataclass(frozen=True)
class Step:
    """One task of a flow. `Task.call` and `Task.step` create it."""

    _tasks: "Tasks"
    _stored: Call


def chain(*stages: "Step | Flow") -> "Flow":
    """Runs each stage after the one before it is done. A step after a group is its callback."""
    flows = list(map(_as_flow, stages))
    return Flow([stage for it in flows for stage in it._stages], _owners_of(flows))


def group(steps: "Iterable[Step | Flow]") -> "Flow":
    """Runs up to 10,000 steps or flows beside each other. Its result is the list of theirs."""
    members = list(map(_as_flow, steps))
    if len(members) > _GROUP_MAX:
        raise InvalidInput(f"a group has at most {_GROUP_MAX} steps (use a job)")
    return Flow([[it._stages for it in members]], _owners_of(members))


@dataclass(frozen=True)
class Flow:
    """What `chain` and `group` return."""

    _stages: list[Stage]
    _owners: list["Tasks"]

    def submit(
        self,
        *,
        id: str | None = None,
        keep_result: Duration | None = None,
        on_failure: Step | None = None,
        transaction: object = None,
    ) -> Submitted:
        """Sends the first stage. A dead task stops the flow until it is replayed.

        Args:
            id: `Tasks.flow` finds it by this. A second flow with this ID is dropped for the
                `retention` of its tasks, unless the first is cancelled or has expired. So it is
                safe to submit again after an error.
            keep_result: How long the engine keeps the result of the last stage.
            on_failure: A task that is sent when the first step is dead or has expired. With
                `step`, its first argument is the reason.
            transaction: See `Task.options`.
        """
        if not isinstance(on_failure, Step | None):
            raise TypeError("`on_failure` takes one step (write `task.call(...)` or `task.step()`)")
        tasks, retention = self._check_owners(on_failure)
        callback = [on_failure._stored] if on_failure else []
        keep = seconds(keep_result)
        calls = [*_calls(self._stages), *callback]
        token = uuid.uuid4().hex

        with ExitStack() as hooks:
            hooked = _through_hooks(hooks, calls, self._stages, token)
            stages = _with_calls(self._stages, hooked)
            is_for_transaction = transaction is not None and not tasks.eager
            options = Options(token, id, keep, retention, next(hooked, None), is_for_transaction)

            prepared = _althing.PreparedFlow.prepare(tasks._connection, stages, options).wait()
            _transport.store_all(tasks, prepared.parcels, transaction)
            prepared.confirm(tasks._connection).wait()
        return Submitted._of(tasks, prepared.tracker, bool(keep), [it.queue for it in calls])

    def _check_owners(self, on_failure: Step | None) -> "tuple[Tasks, float]":
        """Returns the first `Tasks`, and the shortest retention that any has set."""
        if not self._owners:
            raise InvalidInput("the flow has no step (check for an empty group first)")
        owners = [*self._owners, *([on_failure._tasks] if on_failure else [])]
        if any(it._url != owners[0]._url for it in owners):
            raise InvalidInput("the tasks of a flow must have the same engine")

        retention = min(_retention(it) for it in owners)
        if retention == 0:
            raise InvalidInput("with `retention=0`, a step of a flow could run twice")
        return owners[0], retention


def _retention(tasks: "Tasks") -> float:
    chosen = seconds(tasks._settings.retention)
    return 24 * 3600 if chosen is None else chosen


def _as_flow(part: object) -> Flow:
    if isinstance(part, Step):
        return Flow([part._stored], [part._tasks])
    if isinstance(part, Flow):
        return part
    raise TypeError("a flow takes steps and flows (write `task.call(...)` or `task.step()`)")


def _owners_of(flows: list[Flow]) -> list["Tasks"]:
    return list(dict.fromkeys(owner for it in flows for owner in it._owners))


def _through_hooks(
    hooks: ExitStack, calls: list[Call], stages: list[Stage], token: str
) -> Iterator[Call]:
    """Runs the hooks for each step. Those of the first stay around the submission."""
    if not _hooks.sends.active():
        return iter(calls)

    hooked: list[Call] = []
    for call, id in zip(calls, _althing.PreparedFlow.message_ids(stages, token), strict=False):
        parcel = Parcel(call.task, call.queue, replace(call.message, id=id), call.arguments)
        with ExitStack() as own_hooks:
            message = _transport.enter_hooks(own_hooks if hooked else hooks, parcel)
        hooked.append(call._replace(message=message))
    return iter(hooked)


def _calls(stages: list[Stage]) -> Iterator[Call]:
    for stage in stages:
        if isinstance(stage, Call):
            yield stage
        else:
            for member in stage:
                yield from _calls(member)


def _with_calls(stages: list[Stage], calls: Iterator[Call]) -> list[Stage]:
    """Replaces the steps in the order of `_calls`."""
    return [
        next(calls) if isinstance(stage, Call) else [_with_calls(it, calls) for it in stage]
        for stage in stages
    ]
