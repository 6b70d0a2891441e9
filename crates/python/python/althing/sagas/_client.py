"""Starts and awaits sagas."""

import math
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any, Literal

from .. import _althing, _exact_json
from .._base import LazySession
from .._database import Build, execute, execute_async
from .._url import DatabaseUrl
from ..aio import _loop
from ..records import Duration, Message
from ..tasks._transport import Parcel, enter_hooks, insertion
from ._step import Step, seconds


@dataclass(frozen=True)
class Outcome:
    """The state of a saga. It is true only if the saga is done."""

    id: str
    state: Literal["open", "running", "done", "undone"]
    reason: str | None
    """Why it is undone, such as the text of a refusal."""
    results: dict[int, Any]
    """What the steps have returned, by their indexes."""

    def __bool__(self) -> bool:
        return self.state == "done"


class Sagas:
    """The sagas of one engine. It connects at the first call, so a module can create it.

    Args:
        url: The engine. The default is that of `althing.connect`.
    """

    def __init__(self, url: str | DatabaseUrl | None = None) -> None:
        self._url = url
        self._session = LazySession()
        self._by_process: dict[int, _althing.Sagas] = {}

    def start(
        self,
        id: str,
        steps: Iterable[Step],
        *,
        headers: Mapping[str, str] | None = None,
        undo_after: Duration | None = None,
        transaction: object = None,
    ) -> None:
        """Stores a saga, which then runs to its end. Starting it again has no effect.

        Args:
            id: Up to 64 letters, digits, `_`, `.` and `-`. Other steps under it raise `Busy`.
            steps: They run in order, unless they have `after`.
            headers: Those of all HTTP calls.
            undo_after: The time after which a saga that has not completed is undone.
            transaction: A connection for `althing.outbox`. The saga starts only if its open
                transaction commits.
        """
        with _plan(id, steps, headers, undo_after) as plan:
            if transaction is None:
                self._native.start(self._connection(), id, plan).wait()
            else:
                execute(transaction, self._insertion(id, plan))

    async def start_async(
        self,
        id: str,
        steps: Iterable[Step],
        *,
        headers: Mapping[str, str] | None = None,
        undo_after: Duration | None = None,
        transaction: object = None,
    ) -> None:
        """Like `start`, for asyncio."""
        with _plan(id, steps, headers, undo_after) as plan:
            if transaction is None:
                await _loop.wait(self._native.start(self._connection(), id, plan))
            else:
                await execute_async(transaction, self._insertion(id, plan))

    def wait(self, id: str, timeout: Duration | None = None) -> Outcome:
        """Waits until the saga is done or undone. After a `TimeoutError`, the saga goes on."""
        return _finished(id, self._native.wait(self._connection(), id, timeout).wait())

    async def wait_async(self, id: str, timeout: Duration | None = None) -> Outcome:  # noqa: ASYNC109
        """Like `wait`, for asyncio."""
        call = self._native.wait(self._connection(), id, timeout)
        return _finished(id, await _loop.wait(call))

    def status(self, id: str) -> Outcome | None:
        """Returns the current state, or `None` if the engine has no such saga."""
        text = self._native.wait(self._connection(), id, 0).wait()
        return None if text is None else _outcome(text)

    def cancel(self, id: str) -> None:
        """Starts to undo the saga. Raises `Aborted` if it is done, or at its pivot."""
        self._native.cancel(self._connection(), id).wait()

    def answer(self, key: str, result: object = None, *, refusal: str | None = None) -> None:
        """Answers a step that has a `callback`. Raises `Aborted` unless its saga waits for that.

        Args:
            key: The ID of the step's task, its `Idempotency-Key`, or `ID/STEP/do`.
            result: Plain JSON for later steps.
            refusal: Why the step is refused, if it is.
        """
        reply = _exact_json.encode({"result": result, "refusal": refusal})
        self._native.answer(self._connection(), key, reply).wait()

    @property
    def _native(self) -> _althing.Sagas:
        return self._by_process.setdefault(os.getpid(), _althing.Sagas())

    def _connection(self) -> _althing.Connection:
        return self._session.open(self._url).connection

    def _insertion(self, id: str, plan: str) -> Build:
        return insertion(self._connection, *self._native.message(id, plan))


@contextmanager
def _plan(
    id: str, steps: Iterable[Step], headers: Mapping[str, str] | None, undo_after: Duration | None
) -> Iterator[str]:
    """Yields the JSON within the hooks of a send, which add the trace."""
    own = {name.lower(): value for name, value in (headers or {}).items()}
    with ExitStack() as hooks:
        added = enter_hooks(hooks, Parcel("saga", "sagas", Message(b"", id), ((), {}))).headers
        plan = {
            "steps": [step._fields(index) for index, step in enumerate(steps)],
            "headers": {**added, **own},
            "timeout_seconds": None if undo_after is None else math.ceil(seconds(undo_after)),
        }
        yield _exact_json.encode(plan)


def _finished(id: str, text: str | None) -> Outcome:
    if text is None:
        raise TimeoutError(f"there is no saga `{id}` (its start can still be in an outbox)")
    outcome = _outcome(text)
    if outcome.state not in ("done", "undone"):
        raise TimeoutError(f"the saga `{id}` has not finished (see `althing txn show {id}`)")
    return outcome


def _outcome(text: str) -> Outcome:
    fields = _exact_json.decode(text)
    results = {int(index): result for index, result in fields.pop("results").items()}
    return Outcome(**fields, results=results)
