"""Calls the tasks of one process: plain ones on threads, and the others on an event loop.

The library's worker decides what starts, when it must end, and what its outcome means.
"""

import asyncio
import math
import os
import select
import signal
import threading
import time
from collections.abc import Coroutine, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from contextvars import Context, copy_context
from dataclasses import dataclass
from typing import Any

from .. import _althing
from .._base import describe
from .._green import expected_hub
from .._system import peak_memory
from ..aio._loop import wait
from ..records import Policy
from ..tasks import Task, Tasks, _deaths
from ..tasks._stalls import Stalls
from ._event_loop import EventLoop
from ._process import Watchdog, handle_until_fork
from ._running import Running


@dataclass(frozen=True)
class Limits:
    concurrency: int
    threads: int
    grace: float
    tasks: float
    """The number of attempts after which another process takes over."""
    memory: float


class Runner:
    """A child of the supervisor."""

    def __init__(
        self, queues: dict[str, Tasks], limits: Limits, mark: int, loop: EventLoop
    ) -> None:
        self._queues = {name: (it._by_name, it._open(name)) for name, it in queues.items()}
        self._limits = limits
        self._mark = _althing.Mark(mark)
        self._watchdog = Watchdog()
        self._is_stopped = False
        self._hub = expected_hub()
        self._loop = loop
        self._pool = ThreadPoolExecutor(limits.threads, "task") if limits.threads > 1 else None
        self._free_threads = threading.Semaphore(limits.threads - 1)
        self._running: set[Running] = set()
        self._awaited: set[asyncio.Task[None]] = set()
        """The loop itself keeps no task alive."""
        sources = [(queue._native, _rules_of(tasks)) for tasks, queue in self._queues.values()]
        connection = next(iter(queues.values()))._connection
        slots = max(limits.concurrency, limits.threads)
        grace = max(limits.grace, 0) if limits.grace < math.inf else None
        self._worker, self._work = _althing.Worker.start(connection, sources, slots, grace)
        self._stalls = Stalls(
            self._worker, lambda: [it.attempt for it in self._running.copy()], limits.threads, slots
        )

    def run(self, supervisor: int) -> bool:
        """Returns when its tasks have ended, and whether that is because of its limits."""
        self._listen()
        threading.Thread(target=self._report_deaths, name="deaths", daemon=True).start()
        count = 0
        is_spent = False
        done = None
        while not is_spent and (attempt := self._worker.next(done).wait()):
            done = self._start(attempt)
            count += 1
            if count >= self._limits.tasks or self._exceeds_memory():
                if done and done.is_open:
                    done.done()
                done = None
                is_spent = self._becomes_idle()
        if is_spent:
            self._worker.stop()
        self._work.wait()
        if not self._is_stopped and not is_spent:
            os.kill(supervisor, signal.SIGURG)
        # A task can go on after it has chosen its outcome, or lost its lease.
        self._await_running()
        signal.signal(signal.SIGQUIT, signal.SIG_IGN)
        return is_spent and not self._is_stopped

    def _report_deaths(self) -> None:
        while death := self._worker.next_death().wait():
            try:
                _deaths.report(death.task, death.queue, death.message, death.reason)
            finally:
                death.finish()

    def _exceeds_memory(self) -> bool:
        return self._limits.memory < math.inf and peak_memory() > self._limits.memory

    def _becomes_idle(self) -> bool:
        """Waits for the running tasks. One that waits for another may need this process for it."""
        while self._running and not self._stalls.has_waits:
            time.sleep(0.01)
        return not self._running

    def _await_running(self) -> None:
        while self._running:
            time.sleep(0.01)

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
        """Runs as a signal handler. The exception of this thread's task must skip no other task."""
        with ExitStack() as interruptions:
            for running in self._running.copy():
                interruptions.callback(running.interrupt)

    def _start(self, attempt: _althing.Attempt) -> _althing.Attempt | None:
        """Waits for a free thread. Returns the attempt if its success is left to report."""
        tasks, queue = self._queues[attempt.queue]
        try:
            running = Running(attempt, tasks, queue, self._watchdog, self._hub)
        except Exception as error:
            attempt.retry(describe(error), None, None, None)
            return None
        running.attempt._stalls = self._stalls
        self._running.add(running)
        if self._pool is None:
            return self._call(running)
        self._pool.submit(self._call, running).add_done_callback(self._free_thread)
        # Another thread can get a signal, whose handler then waits for this one.
        while not self._free_threads.acquire(timeout=0.1):
            pass
        return None

    def _free_thread(self, call: Future[Any]) -> None:
        self._free_threads.release()
        call.result()

    def _call(self, running: Running) -> _althing.Attempt | None:
        context = copy_context()
        if rest := context.run(running.call):
            self._loop.get().call_soon_threadsafe(self._spawn, running, rest, context)
            return None
        if programs := self._leave(running):
            programs.wait()
        # A crash of the next task must not leave this one dead, or without its result.
        is_recorded = running.native.is_recorded_alone and not running.attempt._operation
        awaits_end = running.attempt.is_last or is_recorded
        if not (self._pool or awaits_end):
            self._report(running, leaves_success=True)
            return running.native if running.native.is_open else None
        self._report(running)
        if awaits_end:
            running.native.closed().wait()
        return None

    def _spawn(self, running: Running, rest: Coroutine[Any, Any, None], context: Context) -> None:
        async def finish() -> None:
            try:
                await rest
                if programs := self._leave(running):
                    await wait(programs)
            finally:
                self._report(running)

        task = asyncio.create_task(finish(), name=running.attempt.task, context=context)
        self._awaited.add(task)
        task.add_done_callback(self._awaited.discard)

    def _leave(self, running: Running) -> _althing.Call[object] | None:
        """Starts to end the programs of an interrupted task, unless they can be another task's."""
        running.end()
        if running.native.ending and all(it.native.ending for it in self._running.copy()):
            return self._mark.end_younger(running.native.age)
        return None

    def _report(self, running: Running, leaves_success: bool = False) -> None:
        try:
            running.report(leaves_success)
        finally:
            self._running.discard(running)


def _rules_of(tasks: Mapping[str, Task[..., Any]]) -> dict[str, tuple[Policy, int]]:
    return {name: (task._rules.policy, task._rules.version) for name, task in tasks.items()}
