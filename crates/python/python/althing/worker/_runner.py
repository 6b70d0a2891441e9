"""Calls the tasks of one process: plain ones on the main thread, and the others on an event loop.

The library's worker decides what starts, when it must end, and what its outcome means.
"""

import asyncio
import inspect
import math
import os
import select
import signal
import threading
import time
import traceback
from collections.abc import Coroutine
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from typing import Any

from .. import _althing
from .._alarm import REASON
from .._attempt import Attempt
from .._base import describe, log, printable
from .._callables import finished
from .._codec import decode
from .._green import Hub, expected_hub
from ..aio._loop import wait
from ..errors import TimeLimitExceeded
from ..tasks import Tasks, _current
from . import _django
from ._process import Watchdog, end_forked_child, handle_until_fork


class Interrupted(BaseException):
    """Ends a task whose lease is lost, or whose worker stops. `except Exception` lets it pass."""


@dataclass(eq=False)
class _Running:
    attempt: _althing.Attempt
    name: str = ""
    is_interrupted: bool = False
    """Whether it has got its exception or its cancellation."""

    def interruption(self) -> BaseException | None:
        ending = self.attempt.ending
        if ending is None:
            return None
        return TimeLimitExceeded(REASON) if ending == "time limit" else Interrupted(ending)


class Runner:
    """A child of the supervisor."""

    def __init__(self, tasks: Tasks, concurrency: int, grace: float, mark: int) -> None:
        self._tasks = tasks
        self._queue = tasks.queue
        self._mark = _althing.Mark(mark)
        self._watchdog = Watchdog()
        self._pid = os.getpid()
        self._is_stopped = False
        self._hub: Hub | None = expected_hub()
        self._greenlet = self._hub and self._hub.greenlet()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._running: set[_Running] = set()
        self._plain: _Running | None = None
        """The task whose function is on the main thread's stack."""
        self._awaited: dict[_Running, asyncio.Task[Any]] = {}
        rules = [
            (it.name, it._rules.attempts, it._rules.time_limit) for it in tasks._by_name.values()
        ]
        seconds = max(grace, 0) if grace < math.inf else None
        self._worker, self._work = _althing.Worker.start(
            self._queue._native, rules, concurrency, seconds
        )

    def run(self) -> None:
        """Returns after a stop or a drain, when the running tasks have ended."""
        self._listen()
        while attempt := self._worker.next().wait():
            copy_context().run(self._start, _Running(attempt))
        self._work.wait()
        if not self._is_stopped:
            os.kill(os.getppid(), signal.SIGURG)
        # A task can go on after it has chosen its outcome, or lost its lease.
        while self._running:
            time.sleep(0.01)
        signal.signal(signal.SIGQUIT, signal.SIG_IGN)

    def _listen(self) -> None:
        def stop(number: int = signal.SIGTERM, *_: object) -> None:
            self._is_stopped = True
            if number == signal.SIGQUIT:
                self._worker.interrupt()
            self._worker.stop()

        def await_supervisor() -> None:
            # Under gevent or eventlet, only their `select` lets the other greenlets run.
            # The timeout wakes eventlet's hub, which sleeps through a signal.
            while not select.select([pipe], [], [], 0.2 if self._hub else None)[0]:
                pass
            stop()

        pipe = os.dup(0)
        with open(os.devnull) as nothing:
            os.dup2(nothing.fileno(), 0)
        handle_until_fork(
            {signal.SIGTERM: stop, signal.SIGQUIT: stop, signal.SIGURG: self._interrupt}
        )
        threading.Thread(target=await_supervisor, name="supervised", daemon=True).start()

    def _interrupt(self, *_: object) -> None:
        """Passes the worker's interruptions on. It runs as a signal handler."""
        for running, task in self._awaited.copy().items():
            if self._take_interruption(running):
                task.get_loop().call_soon_threadsafe(self._cancel, running)
        plain = self._plain
        if plain and (error := self._take_interruption(plain)):
            if self._hub is None or self._hub.greenlet() is self._greenlet:
                raise error
            self._hub.throw(self._greenlet, error, lambda: plain is self._plain)

    def _take_interruption(self, running: _Running) -> BaseException | None:
        if running.is_interrupted or (error := running.interruption()) is None:
            return None
        running.is_interrupted = True
        self._watchdog.watch(running, 0)
        # The loop's thread can have ended it meanwhile.
        if running is not self._plain and running not in self._awaited:
            self._watchdog.forget(running)
        return error

    def _cancel(self, running: _Running) -> None:
        if task := self._awaited.get(running):
            task.cancel()

    def _start(self, running: _Running) -> None:
        self._running.add(running)
        if (seconds := running.attempt.time_left) is not None:
            self._watchdog.watch(running, seconds)
        error = None
        try:
            result = self._call(running)
            if inspect.iscoroutine(result):
                asyncio.run_coroutine_threadsafe(self._await(running, result), self._event_loop())
                return
            finished(result)
        except BaseException as raised:
            error = raised
        if programs := self._leave(running):
            programs.wait()
        self._report(running, error)
        if running.attempt.is_last:
            # A crash of the next task must not leave this one dead.
            running.attempt.closed().wait()

    def _call(self, running: _Running) -> object:
        attempt = Attempt(running.attempt, self._queue)
        _current.set(attempt)
        call = decode(attempt.body)
        running.name = call["task"]
        _django.close_old_connections()
        try:
            self._plain = running
            if error := self._take_interruption(running):
                raise error
            return self._tasks._by_name[running.name](*call["args"], **call["kwargs"])
        finally:
            self._plain = None
            if os.getpid() != self._pid:
                end_forked_child()
            _django.close_old_connections()

    async def _await(self, running: _Running, body: Coroutine[Any, Any, object]) -> None:
        task = asyncio.current_task()
        assert task
        task.set_name(running.name)
        self._awaited[running] = task
        error = None
        try:
            if early := running.interruption():
                raise early
            await _django.close_old_connections_async()
            await body
        except BaseException as raised:
            body.close()
            error = raised
        del self._awaited[running]
        try:
            if programs := self._leave(running):
                await wait(programs)
        finally:
            self._report(running, error)
        await _django.close_old_connections_async()

    def _leave(self, running: _Running) -> _althing.Call[object] | None:
        """Starts to end the programs of an interrupted task, unless they can be another task's."""
        self._watchdog.forget(running)
        if running.attempt.ending and all(it.attempt.ending for it in self._running.copy()):
            return self._mark.end_younger(running.attempt.age)
        return None

    def _report(self, running: _Running, error: BaseException | None) -> None:
        attempt = running.attempt
        # A task that has caught its interruption may have skipped its work.
        interruption = running.interruption()
        if (
            interruption
            and type(error) is not type(interruption)
            and (error or running.is_interrupted)
        ):
            interruption.__cause__ = error
            error = interruption
        if error is not None and not isinstance(error, Interrupted):
            log.error("`%s` has failed in attempt %d", running.name, attempt.number, exc_info=error)
        if attempt.is_open and error is None:
            attempt.done()
        elif attempt.is_open and error is not None:
            attempt.retry(
                describe(error), None, printable("".join(traceback.format_exception(error)))
            )
        self._running.discard(running)

    def _event_loop(self) -> asyncio.AbstractEventLoop:
        def run(loop: asyncio.AbstractEventLoop) -> None:
            while True:
                # asyncio passes these on from any task, after it has failed that task.
                with suppress(SystemExit, KeyboardInterrupt):
                    loop.run_forever()

        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            threading.Thread(target=run, args=[self._loop], name="tasks", daemon=True).start()
        return self._loop
