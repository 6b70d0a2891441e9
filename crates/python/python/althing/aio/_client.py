"""The connection from which everything else is created."""

import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from functools import wraps
from typing import Any, Concatenate, Self

from .. import _althing
from .._base import Claim, ClientBase, Consuming, Session
from .._callables import refuse_generator
from .._jobs import Jobs, Serializer
from .._pool.machines import Machines
from .._url import DatabaseUrl
from ..records import Duration
from . import _loop
from ._keys import Keys
from ._locks import Guard, Lock, ReadWriteLock
from ._members import Barrier, Election, Group
from ._queue import Queue
from ._share import Share


async def connect(url: str | DatabaseUrl | None = None) -> "Client":
    """Connects to an engine, which it chooses as `althing.connect` does."""
    session = Session(url)
    return Client(session, await _loop.wait(session.connection.open()))


class Client(ClientBase):
    """A connection to an engine. It works on any event loop."""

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
        """Returns the lock with this name."""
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
    ) -> Callable[
        [Callable[Concatenate[Guard, P], Awaitable[T]]], Callable[P, Coroutine[Any, Any, T]]
    ]:
        """Returns a decorator. A call of the decorated function is `Election.lead` with it."""
        election = self.election(name, candidate, lease=lease)

        def decorate(
            function: Callable[Concatenate[Guard, P], Awaitable[T]],
        ) -> Callable[P, Coroutine[Any, Any, T]]:
            refuse_generator(function)

            @wraps(function)
            async def lead(*args: P.args, **kwargs: P.kwargs) -> T:
                return await election.lead(function, *args, **kwargs)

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
        """Returns one group of the message queue with this name."""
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
        """Returns an executor for `loop.run_in_executor` and `async with`."""
        return Jobs(
            self._session, name, slots, lease, serializer, machines, resume, initializer, initargs
        )

    def share(self, name: str, *, listen: str | None = None, advertise: str | None = None) -> Share:
        """Returns the shared file or folder with this name."""
        return Share(self._session, name, listen, advertise)

    async def pause_schedule(self, name: str) -> None:
        """Makes all processes skip the ticks of a schedule. A running tick goes on."""
        await _loop.wait(_althing.pause_schedule(self._session.connection, name))

    async def resume_schedule(self, name: str) -> None:
        """Ends the pause of a schedule. The ticks up to now do not count as missed."""
        await _loop.wait(_althing.resume_schedule(self._session.connection, name))

    async def trigger_schedule(self, name: str) -> None:
        """Asks a running process for an extra tick now, and does not wait for that tick."""
        await _loop.wait(_althing.trigger_schedule(self._session.connection, name))

    async def close(self) -> None:
        """Releases everything, and makes waiting and later calls raise `Aborted`."""
        for call in self._session.start_closing(sys.exception()):
            await _loop.wait(call)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
