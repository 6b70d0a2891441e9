"""A backend for `django.tasks` of Django 6, and for its backport `django_tasks`."""

import inspect
import json
import os
import socket
import traceback
import warnings
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.utils import timezone
from django.utils.module_loading import import_string

from .. import _althing, _codec
from .._base import log
from ..errors import InvalidInput, Unknown, Unreachable
from ..tasks import Sender, Tasks, current
from ..tasks._results import seconds
from ._framework import (
    BaseBackend,
    DoesNotExist,
    Status,
    base,
    choices_of,
    import_task,
    queue_for,
    signals,
    task_error,
    with_value,
)
from ._older import OlderResults
from ._transactions import (
    Uncommitted,
    find_uncommitted,
    is_manual,
    open_transactions,
    reaches_workers,
)

_STATES = {"waiting": Status.READY, "running": Status.RUNNING, "done": Status.SUCCESSFUL}
# Has all tasks of a backend that takes any name of a queue, which its workers cannot know.
_ONLY_QUEUE = "default"
# The seconds after which a task returns that the worker's code lacks, as during a deploy.
_UNKNOWN_TASK_DELAY = 30
_MANUAL_WARNING = (
    "without autocommit, the task is sent before the commit "
    "(use the database as the engine, and migrate `althing.django`)"
)

all_tasks: dict[str, Tasks] = {}
"""By the settings of their backend, which Django creates anew in each thread."""


class Backend(BaseBackend):  # type: ignore[misc]
    """Its `OPTIONS` are `keep_result`, `retry_on`, and the arguments of `althing.tasks.Tasks`."""

    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        options = dict(self.options)
        self._keep_result = seconds(options.pop("keep_result", timedelta(days=7))) or 1
        self._retry_on = options.pop("retry_on", ())

        names = params.get("QUEUES") or self.queues or [_ONLY_QUEUE]
        first, *others = [queue_for(name, priority) for priority in (1, 0, -1) for name in names]
        tasks = Tasks(first, other_queues=others, **options)
        self._tasks = all_tasks.setdefault(repr((alias, params)), tasks)
        self._declare(_althing.FRAMEWORK_TASK)

    def validate_task(self, task: Any) -> None:
        """Django calls it when a task is defined."""
        super().validate_task(task)
        self._declare(task.module_path)

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        """Sends a task. Within `atomic`, it is sent only if that commits."""
        self.validate_task(task)
        result = self._new_result(task, "", args, kwargs)
        delay = timedelta()
        if task.run_after is not None:
            delay = max(task.run_after - timezone.now(), delay)

        queue = queue_for(task.queue_name if self.queues else _ONLY_QUEUE, task.priority)
        sender = self._tasks._by_name[task.module_path].options(delay=delay, queue=queue)
        sender._details = _codec.encode(choices_of(task))
        result = self._submit(sender, result)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        """Returns the state of a task. One that is cancelled, or dead by crashes, has failed."""
        if uncommitted := find_uncommitted(result_id):
            return replace(uncommitted)

        record = self._find_record(result_id)
        if record:
            return self._from_record(result_id, record)
        if older := self._older.load(result_id):
            return self._older.with_lost_message(older)
        raise DoesNotExist(result_id)

    def _declare(self, name: str) -> None:
        if name not in self._tasks._by_name:
            retry_on = (Unreachable, Unknown, self._retry_on)
            self._tasks.task(name=name, retry_on=retry_on, keep_result=self._keep_result)(self._run)

    def _submit(self, sender: Sender[...], result: Any) -> Any:
        """Returns the result with its ID."""
        parcel = sender._parcel(_as_json(result.args), _as_json(result.kwargs), needs_id=True)
        result = replace(result, id=parcel.message.id)
        transactions = [] if self._tasks._is_local else open_transactions()
        engine = self._tasks.queue._session.url if transactions else ""
        shared = next((it for it in transactions if reaches_workers(it, engine)), None)
        followed = next((it for it in transactions if not is_manual(it)), None)

        if shared:
            sender._transaction = shared
            sender._submit(parcel)
            if shared.in_atomic_block:
                shared.on_commit(Uncommitted(result, None))
        elif followed:
            followed.on_commit(Uncommitted(result, partial(sender._submit, parcel)))
        else:
            if transactions:
                warnings.warn(_MANUAL_WARNING, RuntimeWarning, stacklevel=4)
            sender._submit(parcel)
        return result

    @property
    def _older(self) -> OlderResults:
        return OlderResults(self._tasks, self.alias, self._keep_result)

    def _find_record(self, id: str) -> _althing.Status | None:
        try:
            found = _althing.find_records(self._tasks._connection, id).wait()
        except InvalidInput:
            return None
        return next((record for record in found if record.details), None)

    def _from_record(self, id: str, record: _althing.Status) -> Any:
        if not (record.task and record.details and record.arguments):
            raise DoesNotExist(id)
        task = import_string(record.task).using(backend=self.alias, **_codec.decode(record.details))
        args, kwargs = map(_codec.decode, record.arguments)
        sent, first_started, last_started, ended = map(_as_datetime, record.times)

        status = _STATES.get(record.state, Status.FAILED)
        errors = record.errors
        ending = record.failure or (f"the task is {record.state}", None, None)
        if status == Status.FAILED and errors[-1:] != [ending]:
            errors.append(ending)

        result = replace(
            self._new_result(task, id, args, kwargs),
            status=status,
            enqueued_at=sent,
            started_at=first_started,
            last_attempted_at=last_started,
            finished_at=ended,
            errors=[task_error(*error) for error in errors],
            worker_ids=record.workers,
        )
        is_done = status == Status.SUCCESSFUL
        return with_value(result, _codec.decode(record.result()) if is_done else None)

    def _run(self, /, *args: Any, **kwargs: Any) -> Any:
        attempt = current()
        if (task := import_task(attempt.task)) is None:
            reason = f"{_althing.UNKNOWN_TASK_REASON} `{attempt.task}`"
            log.warning("%s; it waits for another worker", reason)
            return attempt.postpone(reason, delay=_UNKNOWN_TASK_DELAY)

        record = self._find_record(attempt.id)
        if record:
            result = self._from_record(attempt.id, record)
        else:
            older = self._older.load(attempt.id)
            result = _as_started(older or self._new_result(task, attempt.id, args, kwargs))

        signals.task_started.send(type(self), task_result=result)
        context = [base.TaskContext(task_result=result)] if task.takes_context else []
        finish = partial(self._finish, result, has_record=bool(record))
        # A test's own thread has its transaction.
        if inspect.iscoroutinefunction(task.func) and not attempt.is_local:
            return _await(partial(task.func, *context, *args, **kwargs), sync_to_async(finish))

        try:
            value = _as_result(task.call(*context, *args, **kwargs))
        except BaseException as error:
            finish(None, error)
            raise
        finish(value, None)
        return value

    def _finish(
        self, result: Any, value: object, error: BaseException | None, *, has_record: bool
    ) -> None:
        """Tells the end of a task, unless it runs again."""
        if error is not None:
            if not current().is_final(error):
                return
            path = f"{type(error).__module__}.{type(error).__qualname__}"
            trace = "".join(traceback.format_exception(error))
            result.errors.append(task_error("", trace[-4000:], path))

        status = Status.SUCCESSFUL if error is None else Status.FAILED
        result = with_value(replace(result, status=status, finished_at=timezone.now()), value)
        if not has_record:
            self._older.store(result)
        signals.task_finished.send(type(self), task_result=result)

    def _new_result(self, task: Any, id: str, args: Any, kwargs: Any) -> Any:
        return base.TaskResult(
            task=task,
            id=id,
            status=Status.READY,
            enqueued_at=timezone.now(),
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=args,
            kwargs=kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )


async def _await(call: Callable[[], Awaitable[object]], finish: Callable[..., Any]) -> Any:
    """Runs on the worker's event loop, beside its other `async def` tasks."""
    try:
        value = _as_result(await call())
    except BaseException as error:
        await finish(None, current()._interruption() or error)
        raise
    await finish(value, None)
    return value


def _as_result(value: Any) -> Any:
    return _as_json(base.normalize_json(value))


def _as_json(value: Any) -> Any:
    """Django promises what JSON makes of a value, such as a text for the key `1`."""
    return json.loads(json.dumps(value))


def _as_started(result: Any) -> Any:
    now = timezone.now()
    result.worker_ids.append(f"{socket.gethostname()}:{os.getpid()}")
    times = {"started_at": result.started_at or now, "last_attempted_at": now}
    return replace(result, status=Status.RUNNING, finished_at=None, **times)


def _as_datetime(seconds: float | None) -> datetime | None:
    """Returns it as `timezone.now` would."""
    zone = UTC if settings.USE_TZ else None
    return None if seconds is None else datetime.fromtimestamp(seconds, zone)
