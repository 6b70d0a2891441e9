"""What the blocking API and the asyncio API share: everything that does not wait."""

import asyncio
import atexit
import itertools
import json
import logging
import math
import os
import socket
import sys
import threading
import time
import warnings
import weakref
from collections.abc import Hashable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any, NamedTuple

from . import _althing
from ._green import is_timeout, spawned_greenlet
from ._url import DatabaseUrl, engine_url
from .errors import Aborted, InvalidInput, Lost, NotHeld
from .records import Duration, Message

log = logging.getLogger("althing")


class Claim(NamedTuple):
    """The settings of a request for a lock, permit, leadership or membership."""

    lease: Duration
    delay: Duration = 0
    owner: str | None = None
    payload: bytes = b""
    permits: int = 1
    is_shared: bool = False
    is_reentrant: bool = False


class Consuming(NamedTuple):
    """The settings of a queue's consumer."""

    lease: Duration
    attempts: int
    backoff: tuple[Duration, Duration]
    isolate: bool
    time_limit: Duration | None
    poll: Duration | None
    retention: Duration | None


class Session:
    """A connection that closes when nothing refers to it, or when the interpreter exits."""

    def __init__(self, url: str | DatabaseUrl | None) -> None:
        self.url = engine_url(url)
        self.connection = _althing.Connection(self.url)
        self.is_closed = False
        # Other threads change these three, and a weak set has no atomic copy.
        self.peers: set[_althing.Peer] = set()
        self.queues: set[_althing.Queue] = set()
        self.deliveries: dict[_althing.Delivery, int | None] = {}
        """Maps each delivery to the `_runner` whose `with` block has it."""
        _sessions.add(self)

    def start_closing(self, error: BaseException | None) -> list[_althing.Call[object]]:
        """Releases everything, and gives back all messages.

        If the caller fails with `error`, that is an attempt of each message that can be the cause.
        """
        self.is_closed = True
        calls = [queue.close() for queue in self.queues.copy()]
        calls += [peer.close() for peer in self.peers.copy()]
        failure = describe(error) if isinstance(error, Exception) else None
        for delivery, runner in self.deliveries.copy().items():
            if call := delivery.give_back(failure if runner in (None, _runner()) else None):
                calls.append(call)
        return [*calls, self.connection.close()]

    def __del__(self) -> None:
        if hasattr(self, "connection"):
            self.connection.close()


class LazySession:
    """The session of an object that a module creates before its engine is known."""

    def __init__(self) -> None:
        self._opened: tuple[object, Session] | None = None

    def open(self, url: str | DatabaseUrl | None) -> Session:
        # Tests change the variable.
        engine = url or os.environ.get("ALTHING_ENGINE") or os.environ.get("ALTHING_ENDPOINTS")
        opened = self._opened
        if opened is None or opened[0] != engine:
            opened = self._opened = engine, Session(url)
        return opened[1]


class _Unreferenced:
    """The guards that stay held although the program has no reference to them."""

    def __init__(self) -> None:
        self.guards: set[GuardBase] = set()
        self._count_max = 0

    def add(self, guard: "GuardBase") -> None:
        """Keeps `guard`, and drops the ended ones each time the number has doubled."""
        self.guards.add(guard)
        if len(self.guards) > self._count_max:
            self.guards -= {it for it in self.guards.copy() if not it.held}
            self._count_max = 2 * len(self.guards)


_unreferenced = _Unreferenced()
_sessions: weakref.WeakSet[Session] = weakref.WeakSet()
# A later thread can get the identifier of one that has ended with a lock.
_callers: weakref.WeakKeyDictionary[Hashable, int] = weakref.WeakKeyDictionary()
_caller_numbers = itertools.count(1)
_guards: "weakref.WeakSet[GuardBase]" = weakref.WeakSet()


@atexit.register
def _release_everything() -> None:
    # The waits of daemon threads end now, which is no failure of theirs.
    report = threading.excepthook
    threading.excepthook = lambda it: None if it.exc_type is Aborted else report(it)

    lasting: dict[Session, list[tuple[_althing.Guard, float]]] = {}
    for guard in _unreferenced.guards.union(_guards):
        if 0 < (rest := guard._kept_seconds()) < math.inf:
            lasting.setdefault(guard._session, []).append((guard._native, rest))
        else:
            guard._start_release()
    for session, guards in lasting.items():
        session.connection.abandon(guards)
    for session in list(_sessions):
        session.start_closing(getattr(sys, "last_value", None))
    # No greenlet may go on without its locks.
    _althing.flush().block()


os.register_at_fork(
    before=_althing.before_fork,
    after_in_parent=_althing.after_fork,
    after_in_child=_althing.after_fork,
)


class GuardBase:
    """The local state of a held lock, permit, leadership or membership."""

    _kept_until = -math.inf
    """The monotonic time before which garbage collection does not release the guard.

    If it is finite, the interpreter's exit does not release the guard either.
    """

    def __init__(self, native: _althing.Guard, session: Session, name: str) -> None:
        self._native = native
        self._session = session
        self._name = name
        _guards.add(self)

    @property
    def token(self) -> int:
        """The fencing token, which is greater than that of every earlier holder.

        Send it with each write, and let the receiver reject a token below one that it has seen.
        """
        return self._native.token

    @property
    def held(self) -> bool:
        """Whether the guard is neither released nor lost. It is false in a forked child."""
        try:
            self.check()
        except Lost:
            return False
        return True

    @property
    def remaining(self) -> float:
        """The seconds for which the guard stays held without another renewal."""
        return self._native.remaining

    def check(self) -> None:
        """Raises `Lost`, with the reason, unless the guard is held. It sends no request."""
        self._native.check()

    def _start_release(self) -> _althing.Call[object] | None:
        return None if self._native.is_inherited else self._native.release()

    def _kept_seconds(self) -> float:
        return max(self._kept_until - time.monotonic(), 0) if self.held else 0

    def __del__(self) -> None:
        if self._native.is_inherited or self._native.is_released:
            return
        if rest := self._kept_seconds():
            _unreferenced.add(self)
            if rest < math.inf:
                self._native.release_after(rest)
            return
        was_held = self.held
        self._start_release()
        if self._kept_until == -math.inf:
            # Python hides a `ResourceWarning` by default, and the caller may rely on the guard.
            if was_held:
                hint = "keep the guard in a variable or a `with` block"
                log.warning("`%s` is released, as its guard is unreferenced (%s)", self._name, hint)
            warnings.warn(f"{self!r} was not released", ResourceWarning, 2, self)

    def __repr__(self) -> str:
        return f"<Guard of {self._name!r} with token {self.token}>"


class Waits:
    """The running waits of one object, which any thread can cancel."""

    def __init__(self) -> None:
        self._calls: set[_althing.Call[object]] = set()

    @contextmanager
    def track(self, call: _althing.Call[object]) -> Iterator[None]:
        """Makes `cancel` reach `call` within the block."""
        self._calls.add(call)
        try:
            yield
        finally:
            self._calls.discard(call)

    def cancel(self) -> None:
        """Makes the running waits raise `Aborted`."""
        for call in list(self._calls):
            call.cancel()


class LockBase[G: GuardBase]:
    """The guards that threads or tasks have acquired through one lock object."""

    def __init__(
        self, session: Session, kind: str, name: str, claim: Claim, wait: Duration | None
    ) -> None:
        if claim.is_reentrant and claim.owner is not None:
            raise InvalidInput("a reentrant lock names its own owners (leave `owner` out)")
        self.name = name
        self._session = session
        self._resource = _althing.Resource(session.connection, kind, name)
        self._claim = claim
        self._wait = wait
        self._waits = Waits()
        # Maps each guard to its thread or task. It needs no mutex, which a fork could copy locked.
        self._guards: dict[G, Hashable] = {}

    @property
    def guard(self) -> G:
        """The guard of the caller's latest acquisition, or else of any through this object."""
        guard = self._own_guard() or next(iter(self._guards.copy()), None)
        if guard is None:
            raise NotHeld(f"the lock `{self.name}` is not acquired")
        return guard

    def owned(self) -> bool:
        """Returns whether the calling thread or task holds the lock. It sends no request."""
        guard = self._own_guard()
        return guard is not None and guard.held

    def cancel(self) -> None:
        """Makes the acquisitions that wait through this object raise `Aborted`."""
        self._waits.cancel()

    def _caller(self) -> Hashable:
        return spawned_greenlet() or threading.current_thread()

    def _start_acquire(self, wait: Duration | None) -> _althing.Call[_althing.Guard]:
        claim = self._claim
        if claim.is_reentrant:
            number = _callers.setdefault(self._caller(), next(_caller_numbers))
            claim = claim._replace(owner=f"{socket.gethostname()}:{os.getpid()}:{number}")
        return self._resource.acquire(claim, wait)

    def _keep(self, guard: G) -> None:
        """Holds the result of `acquire` until a release, also if this object is collected."""
        guard._kept_until = math.inf
        self._guards[guard] = self._caller()

    def _own_guard(self) -> G | None:
        caller, guards = self._caller(), reversed(self._guards.copy().items())
        return next((guard for guard, owner in guards if owner is caller), None)

    def _take_guard(self) -> G:
        while True:
            guard = self.guard
            if self._guards.pop(guard, self) is not self:
                return guard

    def _limit(self, blocking: bool, timeout: Duration | None) -> Duration | None:
        """Converts the arguments of `threading.Lock.acquire` into a wait."""
        if timeout is None or timeout == -1:
            return self._wait if blocking else 0
        if not blocking:
            raise InvalidInput("a call that does not block takes no timeout")
        return timeout

    def __repr__(self) -> str:
        return f"<Lock {self.name!r}>"


class QueueBase:
    """One group of a queue."""

    def __init__(self, session: Session, name: str, group: str, settings: Consuming) -> None:
        self.name = name
        self.group = group
        self._session = session
        self._native = _althing.Queue(session.connection, name, group, settings)
        session.queues.add(self._native)

    def __del__(self) -> None:
        if hasattr(self, "_native"):
            self._session.queues.discard(self._native)
            self._native.close()

    def _start_put_all(self, items: Iterable[Any]) -> _althing.Call[int]:
        messages = (item if isinstance(item, Message) else Message(_body(item)) for item in items)
        return self._native.send(list(messages))


class DeliveryBase:
    """The content and local state of a leased message."""

    def __init__(self, native: _althing.Delivery, queue: QueueBase) -> None:
        self._native = native
        self._queue = queue
        self.message = native.message
        """The message with its ID, key and headers."""
        self.body = self.message.body
        self.attempt = native.attempt
        """The number of this attempt, from 1. The engine counts it, so crashes count too."""
        self.token = native.token
        """The fencing token. It exceeds that of every earlier delivery of this message."""
        queue._session.deliveries[native] = None
        # The client can close between the message's arrival and this point.
        if queue._session.is_closed:
            native.give_back(None)
            raise Aborted("the client is closed (connect again)")

    @property
    def held(self) -> bool:
        """Whether the lease is certainly still valid. Stop the work once it is not."""
        return self._native.is_held

    @property
    def text(self) -> str:
        """The body, decoded as UTF-8."""
        return self.body.decode()

    def json(self) -> Any:
        """Returns the body, decoded as JSON."""
        return json.loads(self.body)

    def _is_receiver_cancelled(self) -> bool:
        return False

    def _enter(self) -> None:
        self._queue._session.deliveries[self._native] = _runner()

    def _start_exit(self, error: BaseException | None) -> _althing.Call[object] | None:
        if not (self._native.is_open or self._native.is_given_back):
            return None
        if error is None:
            return self._native.done()
        # An interrupt or a cancellation is no fault of the message.
        if not (isinstance(error, Exception) or is_timeout(error)):
            return self._native.release()
        return self._native.retry(describe(error), None)

    def __del__(self) -> None:
        self._queue._session.deliveries.pop(self._native, None)
        if not self._native.is_open:
            return
        # `sys.exit` drops the variables of functions after the program's last line, but before the
        # hooks of `atexit`.
        is_main = threading.get_ident() == threading.main_thread().ident
        if (is_main and not sys._getframe().f_back) or self._is_receiver_cancelled():
            self._native.give_back(None)
        else:
            self._native.retry("the delivery was dropped without an outcome", None)
            name, hint = self._queue.name, "keep the delivery in a `with` block"
            log.warning("a message of `%s` is retried, as it got no outcome (%s)", name, hint)

    def __repr__(self) -> str:
        return f"<Delivery of {self._queue.name!r}, attempt {self.attempt}>"


class ClientBase:
    """A connection to an engine."""

    def __init__(self, session: Session, engine: str) -> None:
        self._session = session
        self.engine = engine
        """A description without a password, such as `Redis 7.0.15 at localhost:6379`."""

    def __repr__(self) -> str:
        return f"<Client of {self.engine}>"


def encode(value: str | bytes) -> bytes:
    """Returns bytes unchanged, and encodes text as UTF-8."""
    return value.encode() if isinstance(value, str) else bytes(memoryview(value))


def new_message(
    body: Any,
    id: str | None,
    key: str | None,
    headers: Mapping[str, str] | None,
    delay: Duration,
    expires: Duration | None,
    replace: bool,
    max_delay: Duration | None,
) -> Message:
    """Returns the message for the arguments of `Queue.put`."""
    return Message(_body(body), id, key, headers or {}, delay, expires, replace, max_delay)


def payload_or_name(payload: str | bytes | None) -> bytes:
    """Encodes a payload. The default is `HOST:PID`."""
    return encode(f"{socket.gethostname()}:{os.getpid()}" if payload is None else payload)


def unless_failing(error: BaseException | None) -> AbstractContextManager[None]:
    """Suppresses `Lost` at the end of a block that has raised another exception."""
    return nullcontext() if error is None else suppress(Lost)


def describe(error: BaseException) -> str:
    """Returns the class and the message of an exception."""
    try:
        message = str(error)
    except Exception:
        message = "its message cannot be printed"
    return printable(f"{type(error).__name__}: {message}")


def printable(text: str) -> str:
    """Escapes what UTF-8 cannot encode, such as the bytes of a file name in another encoding."""
    return text.encode(errors="backslashreplace").decode()


def _runner() -> int:
    """Identifies the calling task, greenlet or thread, without keeping it alive."""
    try:
        return id(asyncio.current_task())
    except RuntimeError:
        return id(spawned_greenlet() or threading.current_thread())


def _body(value: Any) -> bytes:
    is_raw = isinstance(value, str | bytes | bytearray | memoryview)
    return encode(value if is_raw else json.dumps(value, allow_nan=False))


def iterate[T](stream: _althing.Stream[T], _owner: object, batch: int = 1) -> Iterator[T]:
    """Yields the items of a stream, and keeps its owner, such as a session, open meanwhile."""
    while items := stream.next(batch).wait():
        while items:
            yield items.pop(0)
