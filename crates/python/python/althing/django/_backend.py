"""A backend for `django.tasks` of Django 6, and for its backport `django_tasks`."""

import json
import os
import socket
import sys
import traceback
from dataclasses import fields, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from django.conf import settings
from django.utils import timezone
from django.utils.module_loading import import_string

from .. import _althing, _codec
from .._base import log
from .._keys import Keys
from ..errors import InvalidInput, Unknown, Unreachable
from ..tasks import Sender, Tasks, current
from ..tasks._results import seconds
from ._transactions import Uncommitted, find_uncommitted, open_transactions, reaches_workers

_is_backport = "django_tasks" in sys.modules or not find_spec("django.tasks")
_package = "django_tasks" if _is_backport else "django.tasks"
_base = import_module(f"{_package}.base")
_signals = import_module(f"{_package}.signals")
_Status = _base.TaskResultStatus
_BaseBackend: Any = import_module(f"{_package}.backends.base").BaseTaskBackend

_STATES = {"waiting": _Status.READY, "running": _Status.RUNNING, "done": _Status.SUCCESSFUL}
_FAILED_PATH = "althing.errors.TaskFailed"
# Has all tasks of a backend that takes any name of a queue, which its workers cannot know.
_ONLY_QUEUE = "default"
# The seconds after which a task returns that the worker's code lacks, as during a deploy.
_UNKNOWN_TASK_DELAY = 30

all_tasks: dict[str, Tasks] = {}
"""By the settings of their backend, which Django creates anew in each thread."""


class Backend(_BaseBackend):  # type: ignore[misc]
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
        first, *others = [_queue_for(name, priority) for priority in (1, 0, -1) for name in names]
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

        queue = _queue_for(task.queue_name if self.queues else _ONLY_QUEUE, task.priority)
        sender = self._tasks._by_name[task.module_path].options(delay=delay, queue=queue)
        sender._details = _codec.encode(_choices_of(task))
        result = self._submit(sender, result)
        _signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        """Returns the state of a task. One that is cancelled, or dead by crashes, has failed."""
        if uncommitted := find_uncommitted(result_id):
            return replace(uncommitted)

        record = self._find_record(result_id)
        is_recorded_end = record and record.times[-1]
        older = None if is_recorded_end else self._older.load(result_id)
        if older and (older.is_finished or not record):
            return self._older.with_lost_message(older)
        if not record:
            raise import_module(f"{_package}.exceptions").TaskResultDoesNotExist(result_id)
        return self._from_record(result_id, record)

    def _declare(self, name: str) -> None:
        if name not in self._tasks._by_name:
            retry_on = (Unreachable, Unknown, self._retry_on)
            self._tasks.task(name=name, retry_on=retry_on, keep_result=self._keep_result)(self._run)

    def _submit(self, sender: Sender[...], result: Any) -> Any:
        """Returns the result with its ID."""
        parcel = sender._parcel(_as_json(result.args), _as_json(result.kwargs), needs_id=True)
        result = replace(result, id=parcel.message.id)
        transactions = [] if self._tasks._is_local else open_transactions()
        if not transactions:
            sender._submit(parcel)
            return result

        engine = self._tasks.queue._session.url
        if shared := next((it for it in transactions if reaches_workers(it, engine)), None):
            sender._transaction = shared
            sender._submit(parcel)
            shared.on_commit(Uncommitted(result, None))
        else:
            transactions[0].on_commit(Uncommitted(result, partial(sender._submit, parcel)))
        return result

    @property
    def _older(self) -> "_OlderResults":
        return _OlderResults(self._tasks, self.alias, self._keep_result)

    def _find_record(self, id: str) -> _althing.Status | None:
        try:
            found = _althing.find_records(self._tasks._connection, id).wait()
        except InvalidInput:
            return None
        return next((record for record in found if record.details), None)

    def _from_record(self, id: str, record: _althing.Status) -> Any:
        if not (record.task and record.details and record.arguments):
            raise import_module(f"{_package}.exceptions").TaskResultDoesNotExist(id)
        task = import_string(record.task).using(backend=self.alias, **_codec.decode(record.details))
        args, kwargs = map(_codec.decode, record.arguments)
        sent, first_started, last_started, ended = map(_as_datetime, record.times)

        status = _STATES.get(record.state, _Status.FAILED)
        errors = record.errors
        ending = record.failure or (f"the task is {record.state}", None, None)
        if status == _Status.FAILED and errors[-1:] != [ending]:
            errors.append(ending)

        result = replace(
            self._new_result(task, id, args, kwargs),
            status=status,
            enqueued_at=sent,
            started_at=first_started,
            last_attempted_at=last_started,
            finished_at=ended,
            errors=[_task_error(*error) for error in errors],
            worker_ids=record.workers,
        )
        is_done = status == _Status.SUCCESSFUL
        return _with_value(result, _codec.decode(record.result()) if is_done else None)

    def _run(self, /, *args: Any, **kwargs: Any) -> Any:
        attempt = current()
        if (task := _import_task(attempt.task)) is None:
            reason = f"{_althing.UNKNOWN_TASK_REASON} `{attempt.task}`"
            log.warning("%s; it waits for another worker", reason)
            return attempt.postpone(reason, delay=_UNKNOWN_TASK_DELAY)

        record = self._find_record(attempt.id)
        if record:
            result = self._from_record(attempt.id, record)
        else:
            older = self._older.load(attempt.id)
            result = _as_started(older or self._new_result(task, attempt.id, args, kwargs))

        _signals.task_started.send(type(self), task_result=result)
        context = [_base.TaskContext(task_result=result)] if task.takes_context else []
        try:
            value = _as_json(_base.normalize_json(task.call(*context, *args, **kwargs)))
        except BaseException as error:
            if attempt.is_final(error):
                path = f"{type(error).__module__}.{type(error).__qualname__}"
                result.errors.append(_task_error("", traceback.format_exc()[-4000:], path))
                self._finish(result, _Status.FAILED, None, has_record=bool(record))
            raise
        self._finish(result, _Status.SUCCESSFUL, value, has_record=bool(record))
        return value

    def _finish(self, result: Any, status: Any, value: object, *, has_record: bool) -> None:
        result = _with_value(replace(result, status=status, finished_at=timezone.now()), value)
        if not has_record:
            self._older.store(result)
        _signals.task_finished.send(type(self), task_result=result)

    def _new_result(self, task: Any, id: str, args: Any, kwargs: Any) -> Any:
        return _base.TaskResult(
            task=task,
            id=id,
            status=_Status.READY,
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


class _OlderResults:
    """The results of the tasks that 0.2.0 has sent or run, which have no record."""

    def __init__(self, tasks: Tasks, alias: str, keep: float) -> None:
        self._tasks = tasks
        self._keys = Keys(tasks.queue._session)
        self._alias = alias
        self._keep = keep

    def store(self, result: Any) -> None:
        stored = {field.name: getattr(result, field.name) for field in fields(result)}
        stored["task"] = [result.task.module_path, _choices_of(result.task)]
        self._keys.put(f"althing/task-states/{result.id}", _codec.encode(stored), ttl=self._keep)

    def load(self, id: str) -> Any:
        if (entry := self._keys.get(f"althing/task-states/{id}")) is None:
            return None
        stored = _codec.decode(entry.value)
        path, choices = stored.pop("task")
        value = stored.pop("_return_value")
        task = import_string(path).using(backend=self._alias, **choices)
        return _with_value(_base.TaskResult(task=task, **stored), value)

    def with_lost_message(self, result: Any) -> Any:
        """Fails an unfinished result whose message is gone."""
        queue = self._tasks._open(_queue_for(result.task.queue_name, result.task.priority))
        if result.is_finished or queue._native.is_unfinished(result.id).wait() is not False:
            return result
        result = self.load(result.id) or result
        if result.is_finished:
            return result
        reason = "the task was cancelled, or has killed its process in each attempt"
        errors = [*result.errors, _task_error(reason, None, None)]
        return replace(result, status=_Status.FAILED, errors=errors)


def _import_task(path: str) -> Any:
    """Returns `None` if the code has no such task. A module with a fault raises its exception."""
    module, _, name = path.rpartition(".")
    try:
        task = getattr(import_module(module), name, None)
    except ModuleNotFoundError as error:
        if not path.startswith(f"{error.name}."):
            raise
        return None

    packages = (sys.modules.get(f"{it}.base") for it in ("django.tasks", "django_tasks"))
    return task if any(base and isinstance(task, base.Task) for base in packages) else None


def _as_json(value: Any) -> Any:
    """Django promises what JSON makes of a value, such as a text for the key `1`."""
    return json.loads(json.dumps(value))


def _queue_for(name: str, priority: int) -> str:
    return name if priority == 0 else f"{name}.{'high' if priority > 0 else 'low'}"


def _choices_of(task: Any) -> dict[str, object]:
    return {name: getattr(task, name) for name in ("priority", "queue_name", "run_after")}


def _as_started(result: Any) -> Any:
    now = timezone.now()
    result.worker_ids.append(f"{socket.gethostname()}:{os.getpid()}")
    times = {"started_at": result.started_at or now, "last_attempted_at": now}
    return replace(result, status=_Status.RUNNING, finished_at=None, **times)


def _as_datetime(seconds: float | None) -> datetime | None:
    """Returns it as `timezone.now` would."""
    zone = UTC if settings.USE_TZ else None
    return None if seconds is None else datetime.fromtimestamp(seconds, zone)


def _task_error(reason: str, trace: str | None, path: str | None) -> Any:
    path = path or _FAILED_PATH
    return _base.TaskError(exception_class_path=path, traceback=trace or f"{path}: {reason}")


def _with_value(result: Any, value: object) -> Any:
    object.__setattr__(result, "_return_value", value)
    return result
