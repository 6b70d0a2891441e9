"""Runs tasks in their sender, without a worker: without delays, leases and time limits."""

import asyncio
import json
import sys
import uuid
from collections import ChainMap, deque
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Literal
from weakref import WeakKeyDictionary

from .. import _althing
from ..errors import InvalidInput, TaskFailed
from ..records import Duration, Message
from . import _deaths
from ._calling import Invocation
from ._transport import store_all

if TYPE_CHECKING:
    from ._declaring import Tasks

# A task can send or postpone itself without end.
RUNS_MAX = 100_000

declared: "WeakKeyDictionary[Tasks, None]" = WeakKeyDictionary()
"""All of this process, in the order of their creation."""
_backlog: "ContextVar[deque[tuple[Tasks, str, Message]] | None]" = ContextVar(
    "backlog", default=None
)


@dataclass
class LocalAttempt:
    """Takes the place of the worker's attempt."""

    message: Message
    number: int
    token: int
    is_last: bool
    run: _althing.LocalRun | None
    """Set if the task has a record, or belongs to a flow."""
    outcome: Literal["done", "retry", "again", "dead"] | None = None
    failure: tuple[str, str | None, str | None] = ("", None, None)
    """The reason, the traceback, and the class of the exception."""
    delay: Duration = 0

    @property
    def is_open(self) -> bool:
        return self.outcome is None

    is_held = is_open

    @property
    def takes_result(self) -> bool:
        return bool(self.run and self.run.takes_result)

    def set_result(self, text: str) -> None:
        if self.run:
            self.run.set_result(text)

    def set_progress(self, json: str) -> None:
        if self.run:
            self.run.set_progress(json)

    def done(self) -> None:
        self.outcome = "done"

    def retry(
        self, reason: str, _delay: Duration | None, trace: str | None, kind: str | None
    ) -> None:
        self.outcome = "dead" if self.is_last else "retry"
        self.failure = reason, trace, kind

    def reject(self, reason: str, trace: str | None, kind: str | None) -> None:
        self.outcome = "dead"
        self.failure = reason, trace, kind

    def postpone(self, delay: Duration, _reason: str) -> None:
        self.delay = delay
        self.outcome = "again"

    pause_queue = postpone

    def release(self) -> None:
        self.outcome = "again"


def run_all(tasks: "Tasks", parcels: Sequence[tuple[str, Message]]) -> None:
    """Runs eager tasks. As with a worker, what they send runs after them."""
    backlog = deque((tasks, queue, message) for queue, message in parcels)
    if outer := _backlog.get():
        return outer.extend(backlog)
    if not backlog:
        return
    token = _backlog.set(backlog)
    try:
        for _ in range(RUNS_MAX):
            run(*backlog[0])
            backlog.popleft()
            if not backlog:
                return
        raise endless()
    finally:
        backlog.clear()
        _backlog.reset(token)


def withdraw(id: str) -> bool:
    """Removes an eager task that waits for the running one. Returns whether there was one."""
    backlog = _backlog.get() or deque()
    position = next((at for at, it in enumerate(backlog) if at and it[2].id == id), None)
    if position:
        del backlog[position]
    return bool(position)


def run(tasks: "Tasks", queue: str, message: Message) -> Message | None:
    """Runs all attempts of a task, or returns it postponed. Raises the exception of a dead one."""
    known = ChainMap(*(it._by_name for it in [tasks, *declared] if queue in it.queues))
    call = json.loads(message.body)
    name = _althing.task_name(call["task"])
    if not (task := known.get(name) or known.get(_althing.FRAMEWORK_TASK)):
        raise InvalidInput(f"the queue `{queue}` has no task `{name}` (import its module)")
    message = replace(message, id=message.id or uuid.uuid4().hex)
    number = 1
    for token in range(1, RUNS_MAX):
        followed = None
        if _althing.LocalRun.is_needed(message.body):
            followed = _althing.LocalRun.start(tasks._connection, queue, message, number).wait()
            if followed is None:
                return None

        is_last = number == (task._rules.policy.attempts or task._tasks._settings.attempts)
        given = replace(message, body=followed.body) if followed else message
        attempt = LocalAttempt(given, number, token, is_last, followed)
        invocation = Invocation(attempt, known, tasks._open(queue))
        _call(invocation)
        if not isinstance(invocation.error, Exception | None):
            raise invocation.error
        invocation.report()
        _pass_on(tasks, attempt)
        if attempt.outcome == "dead":
            _deaths.report(name, queue, message, attempt.failure[0])
            raise TaskFailed(attempt.failure[0]) if invocation.error is None else invocation.error
        if attempt.outcome == "done":
            return None
        if attempt.delay and not tasks.eager:
            return replace(message, delay=attempt.delay)
        number += attempt.outcome == "retry"
    raise endless()


def endless() -> InvalidInput:
    return InvalidInput(f"the tasks have not ended after {RUNS_MAX} runs")


def _pass_on(tasks: "Tasks", attempt: LocalAttempt) -> None:
    if attempt.run is None or attempt.outcome is None:
        return
    parcels = attempt.run.end(tasks._connection, attempt.outcome, attempt.failure).wait()
    if attempt.outcome == "dead" and tasks.eager:
        # The exception of the dead task ends the backlog, so the callback cannot wait there.
        for queue, message in parcels:
            run(tasks, queue, message)
    else:
        store_all(tasks, parcels, None)


def _call(invocation: Invocation) -> None:
    context = copy_context()
    if (rest := context.run(invocation.call)) is None:
        return

    asgiref = sys.modules.get("asgiref.sync")
    if asgiref and invocation.attempt._task._is_async and not asyncio._get_running_loop():
        # Its queries then return to this thread, which has the transaction of Django's test.
        context.run(asgiref.async_to_sync(asyncio.wait_for), rest, None)
        return

    def finish() -> None:
        with asyncio.Runner() as runner:
            runner.run(rest, context=context)

    # The caller's thread can have a running loop.
    with ThreadPoolExecutor(1) as thread:
        thread.submit(finish).result()
