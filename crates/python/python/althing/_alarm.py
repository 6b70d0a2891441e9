"""Interrupts the main thread or a greenlet at the time limit of a delivery."""

import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from types import FrameType

from ._green import Hub, expected_hub
from .errors import TimeLimitExceeded

REASON = "the attempt exceeded its time limit"


@contextmanager
def alarm(seconds: float | None) -> Iterator[None]:
    """Raises `TimeLimitExceeded` in the block after `seconds`, also while it waits in a call."""
    if seconds is None:
        yield
        return
    hub = expected_hub()
    waking = hub.timeout(max(seconds, 0), TimeLimitExceeded(REASON)) if hub else nullcontext()
    with waking, _signal(seconds, hub):
        yield


@contextmanager
def _signal(seconds: float, hub: Hub | None) -> Iterator[None]:
    """Interrupts the block with `SIGALRM`.

    Only the main thread gets signals. A process has one timer, so the earlier one gets it, and a
    later one of the program goes on after the block.
    """
    is_main = threading.current_thread() is threading.main_thread()
    (own, interval), start = signal.getitimer(signal.ITIMER_REAL), time.monotonic()
    if not is_main or 0 < own <= seconds:
        yield
        return

    greenlet = hub and hub.greenlet()

    def interrupt(_number: int, _frame: FrameType | None) -> None:
        # A handler runs in whichever greenlet is running.
        if hub is None or hub.greenlet() is greenlet:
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
