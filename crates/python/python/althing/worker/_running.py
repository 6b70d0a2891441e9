"""Passes an interruption of the library's worker on to the function of a task."""

import asyncio
import ctypes
import math
import os
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any

from .. import _althing
from .._base import QueueBase
from .._green import Hub
from ..tasks import SoftTimeLimitExceeded, Task
from ..tasks._calling import Invocation
from ._process import Watchdog, end_forked_child
from ._soft_limit import within_soft_limit

Throw = Callable[[BaseException], object]


class Running(Invocation):
    """An attempt that a worker runs."""

    def __init__(
        self,
        native: _althing.Attempt,
        tasks: Mapping[str, Task[..., Any]],
        queue: QueueBase,
        watchdog: Watchdog,
        hub: Hub | None,
    ) -> None:
        super().__init__(native, tasks, queue)
        self.native = native
        self._watchdog = watchdog
        self._hub = hub
        self._pid = os.getpid()
        self._throw: Throw | None = None
        """Ends the function, while that runs."""
        self._soft_limit = math.inf
        """The age at which the plain function is yet to get its exception."""
        self._is_interrupted = False
        self._has_ended = False
        # A signal handler takes it too.
        self._mutex = threading.RLock()
        if (seconds := native.time_left) is not None:
            watchdog.watch(self, seconds)

    def interrupt(self) -> None:
        """Ends the function if the attempt must end. On the function's thread, this raises."""
        if (error := self.attempt._interruption()) is None:
            return self._enforce_soft_limit()
        with self._mutex:
            if self._is_interrupted or self._has_ended:
                return
            self._is_interrupted = True
            self._watchdog.watch(self, 0)
            if self._throw:
                self._throw(error)

    def end(self) -> None:
        with self._mutex:
            self._has_ended = True
            self._watchdog.forget(self)

    def interruptible(self) -> AbstractContextManager[None]:
        if limit := self.attempt._task._rules.soft_time_limit:
            self._soft_limit = self.native.age + limit
            self.native.signal_after(limit)
        if self._hub:
            return self._guard(partial(self._throw_into_greenlet, self._hub, self._hub.greenlet()))
        return self._guard(partial(_throw_into_thread, threading.get_ident()))

    def cancellable(self) -> AbstractContextManager[None]:
        self._soft_limit = math.inf
        task = asyncio.current_task()
        assert task

        def cancel() -> None:
            if self._throw:
                task.cancel()

        return self._guard(lambda _: task.get_loop().call_soon_threadsafe(cancel))

    def with_soft_limit(self, body: Coroutine[Any, Any, object]) -> Awaitable[object]:
        limit = self.attempt._task._rules.soft_time_limit
        return within_soft_limit(body, limit) if limit else body

    def _enforce_soft_limit(self) -> None:
        with self._mutex:
            if self._throw and self.native.age >= self._soft_limit:
                self._soft_limit = math.inf
                self._throw(SoftTimeLimitExceeded())

    @contextmanager
    def _guard(self, throw: Throw) -> Iterator[None]:
        try:
            try:
                self._throw = throw
                if early := self.attempt._interruption():
                    raise early
                yield
            finally:
                if os.getpid() != self._pid:
                    end_forked_child()
                with self._mutex:
                    self._throw = None
        except BaseException as error:
            interruption = self.attempt._interruption()
            if interruption is None:
                raise
            if type(error) is not type(interruption):
                raise interruption from error
            # Another thread can throw only a class.
            error.args = interruption.args
            raise
        # A task that has caught its interruption may have skipped its work.
        if self._is_interrupted and (caught := self.attempt._interruption()):
            raise caught

    def _throw_into_greenlet(self, hub: Hub, greenlet: Any, error: BaseException) -> None:
        if hub.greenlet() is greenlet:
            raise error
        hub.throw(greenlet, error, lambda: self._throw is not None)


def _throw_into_thread(thread: int, error: BaseException) -> None:
    if thread == threading.get_ident():
        raise error
    # It arrives when the thread next runs Python code.
    ctypes.pythonapi.PyThreadState_SetAsyncExc(
        ctypes.c_ulong(thread), ctypes.py_object(type(error))
    )
