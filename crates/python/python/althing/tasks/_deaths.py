"""Tells the hooks of each dead task, with its exception if this process has seen one."""

import inspect
import threading
from collections.abc import Callable
from contextvars import Context, copy_context
from dataclasses import dataclass

from ..errors import InvalidInput
from ..records import Message
from ._attempt import log

# The exceptions that wait for the library's verdict. Some get none, as after a lost lease.
_FAILURES_MAX = 100


@dataclass(frozen=True)
class DeadTask:
    """A task that is rejected, or has used all its attempts."""

    task: str
    queue: str
    id: str
    message: Message
    reason: str
    error: BaseException | None
    """`None` after a crash, and if the task has chosen its outcome itself."""


def on_dead[D: Callable[[DeadTask], object]](hook: D) -> D:
    """Calls `hook` for each task that is about to be dead, on a thread of the worker."""
    if inspect.iscoroutinefunction(hook) or inspect.isgeneratorfunction(hook):
        raise InvalidInput(f"the hook {hook!r} must be a plain function")
    hooks.append(hook)
    return hook


hooks: list[Callable[[DeadTask], object]] = []
_failures: dict[tuple[str, str], tuple[BaseException, Context]] = {}
_mutex = threading.Lock()


def remember(queue: str, id: str, error: BaseException, context: Context) -> None:
    """Keeps the exception of a last attempt, and the context within the attempt's hooks."""
    with _mutex:
        _failures[queue, id] = error, context
        if len(_failures) > _FAILURES_MAX:
            del _failures[next(iter(_failures))]


def report(task: str, queue: str, message: Message, reason: str) -> None:
    id = message.id or ""
    with _mutex:
        error, context = _failures.pop((queue, id), (None, copy_context()))

    dead = DeadTask(task, queue, id, message, reason, error)
    for hook in hooks:
        try:
            context.run(hook, dead)
        except Exception:
            log.exception("a hook has failed for the dead task `%s` %s", task, id)
