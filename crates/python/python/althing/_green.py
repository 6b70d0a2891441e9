"""Lets the other greenlets of gevent or eventlet run while one waits for a call."""

import itertools
import os
import sys
import weakref
from collections.abc import Callable, Hashable
from contextlib import AbstractContextManager, suppress
from importlib import import_module
from typing import Any

from . import _althing
from .errors import Lost

# The seconds after which a long wait logs its warnings, such as an unreachable engine.
_LOG_INTERVAL = 1.0


class Hub:
    """The calls that the greenlets of one thread wait for. One more greenlet wakes them."""

    def __init__(self, library: str, hub_greenlet: object) -> None:
        self._library: Any = import_module(library)
        is_gevent = library == "gevent"
        self._semaphore = import_module("gevent.lock" if is_gevent else "eventlet").Semaphore
        self._sockets: Any = import_module("gevent.socket" if is_gevent else "eventlet.hubs")
        self._hub_greenlet = id(hub_greenlet)
        self._notifier = _althing.Notifier()
        self._numbers = itertools.count()
        self._waiters: dict[int, Any] = {}
        self._is_waking = False
        self.pid = os.getpid()

    def greenlet(self) -> object:
        """Returns the calling greenlet."""
        return self._library.getcurrent()

    def timeout(self, seconds: float, error: Exception) -> AbstractContextManager[object]:
        """Returns a block that raises `error` after `seconds`, if its greenlet waits then."""
        block: AbstractContextManager[object] = self._library.Timeout(seconds, error)
        return block

    def throw(self, greenlet: Any, error: BaseException, is_due: Callable[[], bool]) -> None:
        """Has the hub raise `error` in a waiting greenlet. A signal handler can call this."""

        def throw() -> None:
            if is_due():
                greenlet.throw(error)

        if self._library.__name__ == "gevent":
            self._library.get_hub().loop.run_callback_threadsafe(throw)
        else:
            self._sockets.get_hub().schedule_call_global(0, throw)

    def wait(self, call: _althing.Call[object]) -> None:
        """Returns when `call` has finished, or at once in the hub, which cannot switch."""
        if id(self.greenlet()) == self._hub_greenlet:
            return
        number = next(self._numbers)
        woken = self._waiters[number] = self._semaphore(0)
        try:
            while number in self._waiters:
                call.notify(self._notifier, number)
                if not self._is_waking:
                    self._is_waking = True
                    self._library.spawn(self._wake)
                woken.acquire()
        finally:
            self._waiters.pop(number, None)

    def _wake(self) -> None:
        try:
            with suppress(Lost):
                while self._waiters:
                    self._wait_readable(self._notifier.fileno())
                    for number in self._notifier.take():
                        if number in self._waiters:
                            self._waiters.pop(number).release()
        finally:
            # After an interrupt, the waiters start a successor. After a fork, they raise `Lost`.
            self._is_waking = False
            for woken in list(self._waiters.values()):
                woken.release()

    def _wait_readable(self, descriptor: int) -> None:
        with suppress(TimeoutError), self.timeout(_LOG_INTERVAL, TimeoutError()):
            if self._library.__name__ == "gevent":
                self._sockets.wait_read(descriptor)
            else:
                self._sockets.trampoline(descriptor, read=True)


_hubs: weakref.WeakKeyDictionary[object, Hub] = weakref.WeakKeyDictionary()


def current_hub() -> Hub | None:
    """Returns the hub of this thread. Without one, there is no other greenlet to run."""
    # The public functions of both libraries would create it.
    gevent, eventlet = sys.modules.get("gevent._hub_local"), sys.modules.get("eventlet.hubs")
    if gevent and (own := gevent.get_hub_if_exists()) is not None:
        library, greenlet = "gevent", own
    elif eventlet and (own := getattr(eventlet._threadlocal, "hub", None)) is not None:
        library, greenlet = "eventlet", own.greenlet
    else:
        return None
    hub = _hubs.get(own)
    if hub is None or hub.pid != os.getpid():
        hub = _hubs[own] = Hub(library, greenlet)
    return hub


def expected_hub() -> Hub | None:
    """Like `current_hub`, but creates the hub that a patched program gets at its first wait."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if gevent and gevent.is_anything_patched():
        import_module("gevent").get_hub()
    elif eventlet and eventlet.already_patched:
        import_module("eventlet.hubs").get_hub()
    return current_hub()


def wait(call: _althing.Call[object]) -> None:
    """Runs the other greenlets of this thread, if any, until `call` has finished."""
    if hub := current_hub():
        hub.wait(call)


def spawned_greenlet() -> Hashable | None:
    """Returns the calling greenlet, unless it is the main one of its thread."""
    module = sys.modules.get("greenlet")
    own = module.getcurrent() if module else None
    return own if own is not None and own.parent is not None else None


def is_timeout(error: BaseException) -> bool:
    """Returns whether `error` is the `Timeout` of either library, which is no `Exception`."""
    modules = (sys.modules.get(f"{library}.timeout") for library in ("gevent", "eventlet"))
    return any(module and isinstance(error, module.Timeout) for module in modules)
