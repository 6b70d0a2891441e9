"""Keeps the worker's processes running, sends the scheduled tasks, and stops them all."""

import math
import os
import secrets
import signal
import subprocess
import time

from .. import _althing
from .._base import log
from ..errors import Error
from ..tasks import Tasks
from ._feeding import Feeding
from ._monitoring import Monitoring
from ._starting import await_engine, count_signals

# The seconds between two looks at the processes.
_TICK = 0.05
# The seconds from one start of a process to the next, if it keeps dying.
_RESTART_INTERVAL = 1.0
# The seconds that a process gets to give its tasks back.
_KILL_DELAY = 10.0
# The exit code of a process that has reached its limit of tasks or memory.
SPENT = 75


class _Child:
    """One process. The end of its input stops it, so it does not outlive a killed supervisor."""

    def __init__(self, command: list[str], variables: dict[str, str]) -> None:
        number = secrets.randbits(64)
        self._mark = _althing.Mark(number)
        variables = os.environ | variables | {self._mark.variable: "1"}
        # In a session of its own, neither it nor the programs of its tasks get the Ctrl-C.
        self.process = subprocess.Popen(
            [*command, str(number)], env=variables, stdin=subprocess.PIPE, start_new_session=True
        )
        self.started = time.monotonic()

    def stop(self) -> None:
        assert self.process.stdin
        self.process.stdin.close()

    def end_all(self) -> _althing.Call[object]:
        """Ends the programs of its tasks, which would run beside the next attempts."""
        return self._mark.end_all(self.process.pid)


class Supervisor:
    """The first process of the command."""

    def __init__(
        self,
        queues: dict[str, Tasks],
        command: list[str],
        processes: int,
        grace: float,
        monitoring: Monitoring,
    ) -> None:
        self._queues = queues
        self._connection = next(iter(queues.values()))._connection
        self._command = command
        self._count = processes
        self._grace = grace
        self._monitoring = monitoring
        self._stops = _althing.StopCount()
        self._is_drained = False
        self._errors: list[Error] = []

    def run(self) -> None:
        """Runs until a signal or the error of a schedule, and then until its children end."""
        count_signals(self._stops)
        signal.signal(signal.SIGURG, self._drain)
        if (engine := await_engine(self._connection, self._stops, self._create_queues)) is None:
            return
        self._monitoring.follow(self._connection)
        feeders = [Feeding(name, tasks, self._end_feeding) for name, tasks in self._queues.items()]
        children = [self._start(slot) for slot in range(self._count)]
        known = {name for it in self._queues.values() for name in it._by_name}
        names = ", ".join(sorted(known)).replace(_althing.FRAMEWORK_TASK, "any task of Django", 1)
        queues = "`, `".join(self._queues)
        processes = "1 process" if self._count == 1 else f"{self._count} processes"
        log.info("working for `%s` on %s with %s: %s", queues, engine, processes, names)
        try:
            while not (self._stops.requests or self._is_drained or self._errors):
                children = [self._alive(slot, child) for slot, child in enumerate(children)]
                time.sleep(_TICK)
        finally:
            for feeder in feeders:
                feeder.stop()
            self._stop(children)
            for feeder in feeders:
                feeder.join()
        if self._errors:
            raise self._errors[0]

    def _drain(self, *_: object) -> None:
        """An operator has drained one of the processes, which stops them all."""
        self._is_drained = True

    def _create_queues(self) -> None:
        for name, tasks in self._queues.items():
            _althing.Queue(self._connection, name, "default", tasks._settings).create().wait()

    def _end_feeding(self, error: Error | None) -> None:
        if error:
            self._errors.append(error)
        else:
            self._drain()

    def _start(self, slot: int) -> _Child:
        return _Child(self._command, self._monitoring.variables_of_child(slot))

    def _running(self, children: list[_Child]) -> list[subprocess.Popen[bytes]]:
        return [it.process for slot, it in enumerate(children) if self._poll(slot, it) is None]

    def _poll(self, slot: int, child: _Child) -> int | None:
        if (code := child.process.poll()) is not None:
            self._monitoring.forget_child(slot)
        return code

    def _alive(self, slot: int, child: _Child) -> _Child:
        code = self._poll(slot, child)
        if code == SPENT:
            log.debug("process %d has reached its limit; starting another", child.process.pid)
            child.stop()
            return self._start(slot)
        if code is None or time.monotonic() - child.started < _RESTART_INTERVAL:
            return child
        ending = f"signal {-code}" if code < 0 else f"exit code {code}"
        log.warning("process %d has ended with %s; starting another", child.process.pid, ending)
        child.stop()
        child.end_all().wait()
        return self._start(slot)

    def _stop(self, children: list[_Child]) -> None:
        self._monitoring.set_stopping()
        log.info("waiting for the running tasks; another signal gives them back")
        for child in children:
            child.stop()
        grace_end, kill_time = time.monotonic() + self._grace, math.inf
        while running := self._running(children):
            now = time.monotonic()
            if kill_time == math.inf and (self._stops.requests > 1 or now >= grace_end):
                kill_time = now + _KILL_DELAY
                for process in running:
                    process.send_signal(signal.SIGQUIT)
            for process in running if now >= kill_time else []:
                process.kill()
            time.sleep(_TICK)
        abrupt = [it for it in children if kill_time < math.inf or it.process.returncode]
        for ending in [child.end_all() for child in abrupt]:
            ending.wait()
