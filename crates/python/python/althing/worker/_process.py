"""Keeps a task from hanging or copying the process that runs it."""

import faulthandler
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable
from functools import partial
from typing import NoReturn

# The seconds after its interruption at which a task that ignores it ends the process.
_OVERSTAY = 5.0


class Watchdog:
    """Prints all stacks and exits if a task overstays. It needs no GIL for that."""

    def __init__(self) -> None:
        self._ends: dict[object, float] = {}
        # A signal handler calls `watch` too.
        self._mutex = threading.RLock()

    def watch(self, task: object, seconds: float) -> None:
        """Notes that `task` must end after `seconds`."""
        with self._mutex:
            self._ends[task] = time.monotonic() + seconds + _OVERSTAY
            self._set_timer()

    def forget(self, task: object) -> None:
        with self._mutex:
            if self._ends.pop(task, None) is not None:
                self._set_timer()

    def _set_timer(self) -> None:
        if self._ends:
            seconds = max(min(self._ends.values()) - time.monotonic(), 0.001)
            faulthandler.dump_traceback_later(seconds, file=2, exit=True)
        else:
            faulthandler.cancel_dump_traceback_later()


def handle_until_fork(handlers: dict[signal.Signals, Callable[..., None]]) -> None:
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


def end_forked_child() -> NoReturn:
    """Ends a child that has left the task which forked it, and would go on as a worker."""
    error = sys.exception()
    code = error.code if isinstance(error, SystemExit) else error
    if not isinstance(code, int | None):
        traceback.print_exc()
    sys.stdout.flush()
    os._exit(code if isinstance(code, int) else int(code is not None))
