"""Interrupts the main thread at the time limit of a delivery."""

import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from .errors import TimeLimitExceeded

REASON = "the attempt exceeded its time limit"


@contextmanager
def alarm(seconds: float | None) -> Iterator[None]:
    """Raises `TimeLimitExceeded` in the block after `seconds`, also while it waits in a call.

    Only the main thread gets signals. A process has one timer, so the earlier one gets it, and a
    later one of the program goes on after the block.
    """
    is_main = threading.current_thread() is threading.main_thread()
    (own, interval), start = signal.getitimer(signal.ITIMER_REAL), time.monotonic()
    if seconds is None or not is_main or 0 < own <= seconds:
        yield
        return

    def interrupt(_number: int, _frame: FrameType | None) -> None:
        raise TimeLimitExceeded(REASON)

    previous = signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, max(seconds, 0.001))
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)
        if own:
            left = own - (time.monotonic() - start)
            signal.setitimer(signal.ITIMER_REAL, max(left, 0.001), interval)
