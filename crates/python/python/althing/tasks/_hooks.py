"""Code that runs around every send, attempt and process of a worker.

A hook is a generator function that yields once, as for `contextlib.contextmanager`. It sees the
exception of the work, and cannot swallow it. An earlier hook surrounds the later ones.
"""

import inspect
import sys
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Any

from ..errors import InvalidInput
from ._attempt import Attempt


@dataclass(frozen=True)
class Outgoing:
    """A task that is being sent."""

    task: str
    queue: str
    headers: dict[str, str]
    """A hook can add to them before it yields."""
    args: list[Any] = field(default_factory=list)
    """The arguments without a name. A step lacks the result of the stage before it."""
    kwargs: dict[str, Any] = field(default_factory=dict)
    is_scheduled: bool = False
    """Whether a worker sends it for a tick of `cron`."""
    _known_id: str | None = None

    @cached_property
    def id(self) -> str:
        """The ID that its attempts have."""
        return self._known_id or uuid.uuid4().hex


def around_send[S: Callable[[Outgoing], Iterator[None]]](hook: S) -> S:
    """Runs `hook` around each send of this process, plain or async."""
    sends.add(hook)
    return hook


def around_attempt[A: Callable[[Attempt], Iterator[None]]](hook: A) -> A:
    """Runs `hook` around each attempt, plain or async, in its thread and its context."""
    attempts.add(hook)
    return hook


def around_async_attempt[W: Callable[[Attempt], AsyncIterator[None]]](hook: W) -> W:
    """Runs an `async def` around each attempt of an `async def`, within the plain hooks."""
    async_attempts.add(hook)
    return hook


def around_process[R: Callable[[], Iterator[None] | AsyncIterator[None]]](hook: R) -> R:
    """Runs `hook` around the life of each process in which a worker runs tasks.

    An `async def` runs on the event loop of the tasks, within the plain hooks.
    """
    (async_processes if inspect.isasyncgenfunction(hook) else processes).add(hook)
    return hook


class Hooks:
    """The hooks of one kind, in order."""

    def __init__(self, *, is_async: bool = False) -> None:
        self.has_own = False
        """Whether the program has added one."""
        self._is_async = is_async
        self._all: list[tuple[str | None, Callable[..., Any]]] = []

    def add(self, hook: Callable[..., Any], library: str | None = None) -> None:
        """A hook for a `library` costs nothing until the program imports that."""
        if self._is_async and inspect.isasyncgenfunction(hook):
            self._all.append((library, asynccontextmanager(hook)))
        elif not self._is_async and inspect.isgeneratorfunction(hook):
            self._all.append((library, contextmanager(hook)))
        else:
            form = "an `async def`" if self._is_async else "a plain function"
            raise InvalidInput(f"the hook {hook!r} must be {form} that yields")
        self.has_own |= library is None

    def enter(self, stack: ExitStack, *args: object) -> None:
        for hook in self.active():
            manager = hook(*args)
            manager.__enter__()
            stack.push(partial(_leave, manager))

    async def enter_async(self, stack: AsyncExitStack, *args: object) -> None:
        for hook in self.active():
            manager = hook(*args)
            await manager.__aenter__()
            stack.push_async_exit(partial(_leave_async, manager))

    def active(self) -> list[Callable[..., Any]]:
        return [hook for library, hook in self._all if library is None or library in sys.modules]


def _leave(manager: Any, *failure: object) -> None:
    manager.__exit__(*failure)


async def _leave_async(manager: Any, *failure: object) -> None:
    await manager.__aexit__(*failure)


sends = Hooks()
attempts = Hooks()
async_attempts = Hooks(is_async=True)
processes = Hooks()
async_processes = Hooks(is_async=True)
