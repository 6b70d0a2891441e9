"""The threads that run a job's calls, and the format of those calls."""

import json
import threading
import traceback
from collections.abc import Callable
from typing import Any

from . import _althing
from ._base import describe
from .errors import Error, InvalidInput, TaskFailed

Function = Callable[..., Any]


class Functions:
    """The functions that a process runs. A call names its function, so no code travels."""

    def __init__(self) -> None:
        self._by_name: dict[str, Function] = {}

    def add(self, function: Function) -> str:
        """Registers a function, and returns its name."""
        # The module is not part of the name, because a script is `__main__` only in one process.
        name: str = getattr(function, "__qualname__", "<>")
        if "<" in name:
            raise InvalidInput(f"{function!r} has no name for workers (define it in a module)")
        if self._by_name.setdefault(name, function) != function:
            raise InvalidInput(f"two functions have the name `{name}` (rename one)")
        return name

    def encode(self, function: Function, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
        """Returns a call as the input of a task."""
        call = {"function": self.add(function), "args": args, "kwargs": kwargs}
        return json.dumps(call, allow_nan=False)

    def run(self, task: _althing.Task) -> None:
        """Runs the call of a task. A failure has its traceback as the output."""
        try:
            call = json.loads(task.input)
            name = call["function"]
            if name not in self._by_name:
                raise InvalidInput(f"the worker lacks the function `{name}` (pass it to `work`)")
            result = self._by_name[name](*call["args"], **call["kwargs"])
            task.finish(json.dumps(result, allow_nan=False), None)
        except BaseException as error:
            task.finish(json.dumps(traceback.format_exc()), describe(error))


def failure(reason: str, output: str | None) -> TaskFailed:
    """Returns the exception for a failed task, with the worker's traceback as a note."""
    error = TaskFailed(reason)
    if output is not None:
        error.add_note(str(json.loads(output)))
    return error


class Worker:
    """Threads that take the tasks of one job name."""

    def __init__(
        self,
        job: _althing.Job,
        functions: Functions,
        slots: int,
        on_error: Callable[[Error], object],
    ) -> None:
        self._tasks = job.tasks(slots)
        self._functions = functions
        self._on_error = on_error
        self._is_stopped = False
        for _ in range(slots):
            threading.Thread(target=self._run, name="althing-worker", daemon=True).start()

    def stop(self) -> None:
        """Hands the running tasks back. Their functions run to the end, without a result."""
        self._is_stopped = True
        self._tasks.close()

    def _run(self) -> None:
        try:
            while tasks := self._tasks.next().wait():
                if tasks[0].is_wanted:
                    self._functions.run(tasks[0])
        except Error as error:
            if not self._is_stopped:
                self._on_error(error)
