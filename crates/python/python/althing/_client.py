"""The connection from which everything else is created."""

import sys
from collections.abc import Callable, Iterable
from functools import wraps
from typing import Any, Concatenate, Self

from . import _althing
from ._base import Claim, ClientBase, Consuming, Session
from ._callables import require_plain
from ._jobs import Jobs, Serializer
from ._keys import Keys
from ._locks import Guard, Lock, ReadWriteLock
from ._members import Barrier, Election, Group
from ._pool.machines import Machines
from ._queue import Queue
from ._share import Share
from ._url import DatabaseUrl
from .records import Duration


def connect(url: str | DatabaseUrl | None = None) -> "Client":
    """Connects to an engine, by its URL or by a name from `althing engine add`.

    The default is `ALTHING_ENGINE`, else `ALTHING_ENDPOINTS`, else that of `althing engine use`.

    Raises:
        InvalidInput: The URL is invalid.
        Unreachable: No server responds.
        Unsafe: A server setting would break a guarantee.
    """
    session = Session(url)
    return Client(session, session.connection.open().wait())


class Client(ClientBase):
    """A connection to an engine. Threads share it, and a forked child connects again by itself.

    `wait` limits the wait for another holder or for an unreachable engine. Its default is no limit.
    `lease` is how long a crashed holder keeps its claim. The lease renews itself.
    """

    def lock(
        self,
        name: str,
        *,
        wait: Duration | None = None,
        lease: Duration = 10,
        delay: Duration = 0,
        owner: str | None = None,
        reentrant: bool = False,
    ) -> Lock:
        """Returns the lock with this name.

        Args:
            name: 1 to 512 bytes without control characters.
            wait: See `Client`.
            lease: See `Client`.
            delay: The extra time for which the lock of a crashed holder stays blocked.
            owner: The holder's name. Acquisitions with the same owner on this client share the
                lock, also in different threads.
            reentrant: The thread, greenlet or task that holds the lock can acquire it again,
                through any reentrant lock of this name and client.
        """
        claim = Claim(lease, delay, owner, is_reentrant=reentrant)
        return Lock(self._session, "lock", name, claim, wait)

    def rw_lock(
        self, name: str, *, wait: Duration | None = None, lease: Duration = 10
    ) -> ReadWriteLock:
        """Returns the read-write lock with this name."""
        return ReadWriteLock(self._session, name, Claim(lease), wait)

    def semaphore(
        self, name: str, permits: int, *, wait: Duration | None = None, lease: Duration = 10
    ) -> Lock:
        """Returns a lock for up to `permits` holders. All clients must pass the same number."""
        return Lock(self._session, "semaphore", name, Claim(lease, permits=permits), wait)

    def election(
        self, name: str, candidate: str | bytes | None = None, *, lease: Duration = 10
    ) -> Election:
        """Returns the election with this name, in which this client publishes `candidate`."""
        return Election(self._session, name, candidate, lease)

    def elect[**P, T](
        self, name: str, candidate: str | bytes | None = None, *, lease: Duration = 10
    ) -> Callable[[Callable[Concatenate[Guard, P], T]], Callable[P, T]]:
        """Returns a decorator. A call of the decorated function is `Election.lead` with it."""
        election = self.election(name, candidate, lease=lease)

        def decorate(function: Callable[Concatenate[Guard, P], T]) -> Callable[P, T]:
            require_plain(function)

            @wraps(function)
            def lead(*args: P.args, **kwargs: P.kwargs) -> T:
                return election.lead(function, *args, **kwargs)

            return lead

        return decorate

    def group(self, name: str, *, lease: Duration = 10) -> Group:
        """Returns the membership group with this name."""
        return Group(self._session, name, lease)

    def barrier(self, name: str, parties: int, *, lease: Duration = 10) -> Barrier:
        """Returns a barrier that opens each time `parties` clients have arrived."""
        return Barrier(self._session, name, parties, lease)

    @property
    def kv(self) -> Keys:
        """The engine's key-value store."""
        return Keys(self._session)

    def queue(
        self,
        name: str,
        group: str = "default",
        *,
        lease: Duration = 30,
        attempts: int = 5,
        backoff: tuple[Duration, Duration] = (1, 300),
        isolate: bool = True,
        time_limit: Duration | None = None,
        poll: Duration | None = None,
        retention: Duration | None = None,
    ) -> Queue:
        """Returns one group of the message queue with this name.

        Args:
            name: Up to 80 ASCII letters, digits, `-`, `_` and `.`.
            group: Each group gets every message. Its consumers compete.
            lease: How long a crashed consumer keeps its messages.
            attempts: The number of attempts after which a message is dead.
            backoff: The delay before the second attempt, and the limit up to which it doubles.
            isolate: After a crash on its last attempt, a message gets one more. Meanwhile, this
                client's queues with the same arguments return no other. Turn it off if one thread
                waits without limit to fill a batch.
            time_limit: The time after which an attempt has failed. The `with` block of a delivery
                raises `TimeLimitExceeded` then, in the main thread and in a task of asyncio.
            poll: The longest interval at which an idle consumer asks the engine.
            retention: How long the ID of a done message drops duplicates, by default one day.
        """
        settings = Consuming(lease, attempts, backoff, isolate, time_limit, poll, retention)
        return Queue(self._session, name, group, settings)

    def jobs(
        self,
        name: str,
        *,
        slots: int | None = None,
        lease: Duration = 15,
        serializer: Serializer = "json",
        machines: Machines | None = None,
        resume: bool = False,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
    ) -> Jobs:
        """Returns an executor whose calls run on all workers of this name.

        Args:
            name: The name by which workers find the calls.
            slots: The number of threads that run calls here, or with pickle of processes. The
                default is the number of processors, or 0 with other `machines`.
            lease: How long the calls of a dead worker wait before they start elsewhere.
            serializer: With "pickle", any function and value travels. Workers must choose it too,
                because everybody who can write to the engine can then run code on both sides.
            machines: The hosts of ssh or the nodes of Slurm on which it starts workers.
            resume: After a crash or an exception, the next executor with this argument returns
                the finished results for equal calls.
            initializer: With pickle, each process calls it before its first call.
            initargs: Its arguments.
        """
        return Jobs(
            self._session, name, slots, lease, serializer, machines, resume, initializer, initargs
        )

    def share(self, name: str, *, listen: str | None = None, advertise: str | None = None) -> Share:
        """Returns the shared file or folder with this name.

        Args:
            name: The name by which other machines fetch it.
            listen: This peer's `IP:PORT`. The default is the variable `ALTHING_SHARE_LISTEN`, or
                a free port on all addresses, or on loopback if the engine is local.
            advertise: The `HOST` or `HOST:PORT` at which others reach it, as behind a port mapping.
                The default is the variable `ALTHING_SHARE_ADVERTISE`.
        """
        return Share(self._session, name, listen, advertise)

    def pause_schedule(self, name: str) -> None:
        """Makes all processes skip the ticks of a schedule. A running tick goes on."""
        _althing.pause_schedule(self._session.connection, name).wait()

    def resume_schedule(self, name: str) -> None:
        """Ends the pause of a schedule. The ticks up to now do not count as missed."""
        _althing.resume_schedule(self._session.connection, name).wait()

    def trigger_schedule(self, name: str) -> None:
        """Asks a running process for an extra tick now, and does not wait for that tick."""
        _althing.trigger_schedule(self._session.connection, name).wait()

    def close(self) -> None:
        """Releases everything, and makes waiting and later calls raise `Aborted`.

        Open deliveries are given back. That counts as an attempt only during an exception.
        """
        for call in self._session.start_closing(sys.exception()):
            call.wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
