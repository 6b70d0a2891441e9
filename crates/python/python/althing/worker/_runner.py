"""Runs tasks in one process: plain ones on the main thread, and the others on an event loop."""

import asyncio
import faulthandler
import inspect
import os
import select
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import copy_context
from datetime import timedelta
from difflib import get_close_matches
from functools import partial
from typing import Any, NamedTuple, NoReturn

from .. import _althing
from .._alarm import REASON, alarm
from .._base import describe, log, printable
from .._callables import finished
from .._codec import decode
from .._queue import Delivery, Queue
from ..errors import Aborted, Error, TimeLimitExceeded
from ..tasks import Task, Tasks, _current

# The seconds after its time limit at which a task that ignores it ends the process.
_OVERSTAY = 5.0


class _Quit(BaseException):
    """Ends the process, and gives its tasks back without counting an attempt."""


class _Attempt(NamedTuple):
    delivery: Delivery
    task: Task[..., Any]
    limit: float | None
    """The seconds of its time limit."""


class Runner:
    """A child of the supervisor."""

    def __init__(self, tasks: Tasks, concurrency: int) -> None:
        self._tasks = tasks
        self._attempts = max(it._rules.attempts for it in tasks._by_name.values())
        settings = tasks._settings._replace(attempts=self._attempts, time_limit=None)
        # A crash would cost a task that is claimed ahead its only attempt.
        if any(it._rules.attempts == 1 for it in tasks._by_name.values()):
            settings = settings._replace(prefetch=1)
        self._queue = Queue(tasks.queue._session, tasks.name, "default", settings)
        self._concurrency, self._slots = concurrency, threading.Semaphore(concurrency)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._running: set[asyncio.Task[None]] = set()
        self._watchdog = _Watchdog()
        self._is_stopping = False
        self._pid = os.getpid()
        self._receiving: _althing.Call[object] | None = None

    def run(self) -> None:
        """Returns after SIGTERM or the end of the input, when the running tasks have ended."""
        with suppress(_Quit):
            self._listen()
            while self._slots.acquire() and (delivery := self._receive()):
                if not copy_context().run(self._start, delivery):
                    self._slots.release()
            for _ in range(self._concurrency - 1):
                self._slots.acquire()
            self._queue.close()
        signal.signal(signal.SIGQUIT, signal.SIG_IGN)

    def _listen(self) -> None:
        def stop(*_: object) -> None:
            self._is_stopping = True
            if self._receiving:
                self._receiving.cancel()

        def quit(*_: object) -> None:
            raise _Quit

        def await_supervisor() -> None:
            # Under gevent or eventlet, only their `select` lets the other greenlets run.
            select.select([pipe], [], [])
            stop()

        pipe = os.dup(0)
        with open(os.devnull) as nothing:
            os.dup2(nothing.fileno(), 0)
        _handle_until_fork({signal.SIGTERM: stop, signal.SIGQUIT: quit})
        threading.Thread(target=await_supervisor, name="supervised", daemon=True).start()

    def _receive(self) -> Delivery | None:
        call = self._receiving = self._queue._native.receive(None)
        if self._is_stopping:
            call.cancel()
        try:
            native = call.wait()
        except Aborted:
            if self._is_stopping:
                return None
            raise
        assert native
        return Delivery(native, self._queue)

    def _start(self, delivery: Delivery) -> bool:
        """Runs a task, or returns true if it goes on in the event loop."""
        try:
            call = decode(delivery.body)
            task, args, kwargs = (
                self._tasks._by_name.get(call["task"]),
                call["args"],
                call["kwargs"],
            )
        except (ValueError, LookupError, TypeError, RecursionError):
            delivery._native.reject("the message is no task")
            return False
        if task is None:
            # During a deploy, the next attempt can reach a newer worker.
            delivery._native.retry(self._unknown(str(call["task"])), None)
            return False
        # The queue counts crashes only against the most attempts that any task has.
        if task._rules.attempts == 1 < delivery.attempt and self._attempts > 1:
            delivery._native.reject("a worker has crashed during the only attempt")
            return False
        attempt = _Attempt(delivery, task, _time_limit(delivery, task))
        _current.set(delivery)
        try:
            result = self._call(attempt, args, kwargs)
        except _Quit:
            delivery._native.give_back(None)
            raise
        except BaseException as error:
            self._fail(attempt, error)
            return False
        if inspect.iscoroutine(result):
            self._event_loop().call_soon_threadsafe(self._spawn, attempt, result)
            return True
        stored = self._complete(attempt)
        if task._rules.attempts == 1:
            # A crash of the next task would otherwise leave this one dead.
            with suppress(Error):
                stored.wait()
        return False

    def _call(self, attempt: _Attempt, args: Any, kwargs: Any) -> object:
        start = time.monotonic()
        with self._watchdog.watching(attempt.limit), _django_request(), alarm(attempt.limit):
            try:
                result = attempt.task(*args, **kwargs)
            finally:
                if os.getpid() != self._pid:
                    _end_forked_child()
        if inspect.iscoroutine(result):
            return result
        # The task has caught the exception, and may have skipped its work.
        if attempt.limit is not None and time.monotonic() - start >= attempt.limit:
            raise TimeLimitExceeded(REASON)
        return finished(result)

    def _unknown(self, name: str) -> str:
        near = get_close_matches(name, self._tasks._by_name, 1)
        hint = f"it has `{near[0]}`" if near else "name its module in the command"
        return printable(f"the worker has no task `{name}` ({hint})")

    def _event_loop(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            threading.Thread(target=self._loop.run_forever, name="tasks", daemon=True).start()
        return self._loop

    def _spawn(self, attempt: _Attempt, body: Coroutine[Any, Any, object]) -> None:
        running = asyncio.create_task(self._await(attempt, body), name=attempt.task.name)
        self._running.add(running)
        running.add_done_callback(self._running.discard)

    async def _await(self, attempt: _Attempt, body: Coroutine[Any, Any, object]) -> None:
        timer = asyncio.timeout(attempt.limit)
        try:
            with self._watchdog.watching(attempt.limit):
                async with timer:
                    await body
            if timer.expired():
                raise TimeLimitExceeded(REASON)
        except BaseException as error:
            self._fail(attempt, TimeLimitExceeded(REASON) if timer.expired() else error)
        else:
            self._complete(attempt)
        finally:
            self._slots.release()

    # Nothing waits for an outcome, so the engine stores many in one request.
    def _complete(self, attempt: _Attempt) -> _althing.Call[object]:
        if not attempt.delivery.held:
            log.warning("`%s` has ended after its lease, and may run again", attempt.task.name)
        return attempt.delivery._native.done()

    def _fail(self, attempt: _Attempt, error: BaseException) -> None:
        delivery, task, _ = attempt
        log.error("`%s` has failed in attempt %d", task.name, delivery.attempt, exc_info=error)
        if task._rules.attempts < self._attempts and delivery.attempt >= task._rules.attempts:
            delivery._native.reject(describe(error))
        else:
            delivery._native.retry(describe(error), None)


class _Watchdog:
    """Prints all stacks and exits if a task overstays its time limit. It needs no GIL for that."""

    def __init__(self) -> None:
        self._ends: list[float] = []
        self._mutex = threading.Lock()

    @contextmanager
    def watching(self, limit: float | None) -> Iterator[None]:
        if limit is None:
            yield
            return
        end = time.monotonic() + limit + _OVERSTAY
        self._change(self._ends.append, end)
        try:
            yield
        finally:
            self._change(self._ends.remove, end)

    def _change(self, change: Callable[[float], None], end: float) -> None:
        with self._mutex:
            change(end)
            if self._ends:
                seconds = max(min(self._ends) - time.monotonic(), 0.001)
                faulthandler.dump_traceback_later(seconds, file=2, exit=True)
            else:
                faulthandler.cancel_dump_traceback_later()


def _handle_until_fork(handlers: dict[signal.Signals, Callable[..., None]]) -> None:
    """Installs signal handlers that the children of a task do not inherit."""

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, handlers)

    def reset() -> None:
        for number, handler in handlers.items():
            if signal.getsignal(number) is handler:
                signal.signal(number, signal.SIG_DFL)
        unblock()

    for number, handler in handlers.items():
        signal.signal(number, handler)
    # A signal can reach the child before `reset`.
    block = partial(signal.pthread_sigmask, signal.SIG_BLOCK, handlers)
    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)


def _end_forked_child() -> NoReturn:
    """Ends a child that has left the task which forked it, and would go on as a worker."""
    error = sys.exception()
    code = error.code if isinstance(error, SystemExit) else error
    if not isinstance(code, int | None):
        traceback.print_exc()
    sys.stdout.flush()
    os._exit(code if isinstance(code, int) else int(code is not None))


def _time_limit(delivery: Delivery, task: Task[..., Any]) -> float | None:
    """A delivery has a limit only from its group's policy, which replaces the task's."""
    by_policy, own = delivery._native.time_left, task._rules.time_limit
    if by_policy is not None:
        return by_policy
    return own.total_seconds() if isinstance(own, timedelta) else own


@contextmanager
def _django_request() -> Iterator[None]:
    """Drops Django's broken and expired connections around a task, as around a request."""
    conf, db = sys.modules.get("django.conf"), sys.modules.get("django.db")
    close = db.close_old_connections if conf and db and conf.settings.configured else lambda: None
    close()
    try:
        yield
    finally:
        close()
