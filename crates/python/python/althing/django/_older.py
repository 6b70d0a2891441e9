"""The results of the tasks of format 1, which have no record."""

from dataclasses import fields, replace
from typing import Any

from django.utils.module_loading import import_string

from .. import _codec
from .._keys import Keys
from ..tasks import Tasks
from ._framework import Status, base, choices_of, queue_for, task_error, with_value


class OlderResults:
    """Those of one backend."""

    def __init__(self, tasks: Tasks, alias: str, keep: float) -> None:
        self._tasks = tasks
        self._keys = Keys(tasks.queue._session)
        self._alias = alias
        self._keep = keep

    def store(self, result: Any) -> None:
        stored = {field.name: getattr(result, field.name) for field in fields(result)}
        stored["task"] = [result.task.module_path, choices_of(result.task)]
        self._keys.put(f"althing/task-states/{result.id}", _codec.encode(stored), ttl=self._keep)

    def load(self, id: str) -> Any:
        if (entry := self._keys.get(f"althing/task-states/{id}")) is None:
            return None
        stored = _codec.decode(entry.value)
        path, choices = stored.pop("task")
        value = stored.pop("_return_value")
        task = import_string(path).using(backend=self._alias, **choices)
        return with_value(base.TaskResult(task=task, **stored), value)

    def with_lost_message(self, result: Any) -> Any:
        """Fails an unfinished result whose message is gone."""
        queue = self._tasks._open(queue_for(result.task.queue_name, result.task.priority))
        if result.is_finished or queue._native.is_unfinished(result.id).wait() is not False:
            return result
        result = self.load(result.id) or result
        if result.is_finished:
            return result
        reason = "the task was cancelled, or has killed its process in each attempt"
        errors = [*result.errors, task_error(reason, None, None)]
        return replace(result, status=Status.FAILED, errors=errors)
