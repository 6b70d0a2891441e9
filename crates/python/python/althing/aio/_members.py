"""Elections, groups and barriers."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Concatenate

from .. import _althing
from .._base import Claim, Session, Waits, payload_or_name
from .._callables import awaitable, completed, refuse_generator
from ..errors import Lost
from ..records import Duration, Member
from . import _loop
from ._locks import Guard


class _Membership:
    def __init__(self, session: Session, kind: str, name: str, lease: Duration) -> None:
        self.name = name
        self._session = session
        self._resource = _althing.Resource(session.connection, kind, name)
        self._lease = lease
        self._waits = Waits()

    async def _hold(self, payload: str | bytes | None, wait: Duration | None) -> Guard:
        call = self._resource.acquire(Claim(self._lease, payload=payload_or_name(payload)), wait)
        with self._waits.track(call):
            return Guard(await _loop.wait(call), self._session, self.name)


class Election(_Membership):
    """A leader election. Each candidate publishes a payload, which is `HOST:PID` by default."""

    def __init__(
        self, session: Session, name: str, candidate: str | bytes | None, lease: Duration
    ) -> None:
        super().__init__(session, "election", name, lease)
        self._candidate = candidate

    async def campaign(self, *, wait: Duration | None = None) -> Guard:
        """Waits until this candidate leads, or raises `Busy` after `wait`."""
        return await self._hold(self._candidate, wait)

    async def run[**P, T](
        self, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Campaigns, calls `function` once, and resigns."""
        refuse_generator(function)
        async with await self.campaign():
            return completed(await awaitable(function(*args, **kwargs)))

    async def lead[**P, T](
        self,
        function: Callable[Concatenate[Guard, P], Awaitable[T]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """Calls `function` with the guard while leading. A loss cancels and later restarts it."""
        refuse_generator(function)
        while True:
            guard, was_held = await self.campaign(), False
            try:
                async with guard:
                    try:
                        return completed(await awaitable(function(guard, *args, **kwargs)))
                    except Lost:
                        was_held = guard.held
                        raise
            except Lost:
                # The function has lost something else.
                if was_held:
                    raise

    async def leader(self) -> Member | None:
        """Returns the current leader."""
        return await _loop.wait(self._resource.leader())

    async def contenders(self) -> list[Member]:
        """Returns the leader and then the other candidates, in order."""
        return await _loop.wait(self._resource.members())

    def watch(self) -> AsyncIterator[Member | None]:
        """Yields the current leader and then each change. States in between are skipped."""
        return _loop.iterate(self._resource.watch_leader(), self._session)

    def cancel(self) -> None:
        """Makes the campaigns that wait through this object raise `Aborted`."""
        self._waits.cancel()


class Group(_Membership):
    """A list of live members, each with a payload such as its address."""

    def __init__(self, session: Session, name: str, lease: Duration) -> None:
        super().__init__(session, "group", name, lease)

    async def join(self, payload: str | bytes | None = None) -> Guard:
        """Joins the group. Releasing the guard leaves it."""
        return await self._hold(payload, None)

    async def members(self) -> list[Member]:
        """Returns the members in the order in which they joined."""
        return await _loop.wait(self._resource.members())

    def watch(self) -> AsyncIterator[list[Member]]:
        """Yields the current members and then each change. States in between are skipped."""
        return _loop.iterate(self._resource.watch_members(), self._session)


class Barrier(_Membership):
    """A reusable barrier for up to about 100 parties."""

    def __init__(self, session: Session, name: str, parties: int, lease: Duration) -> None:
        super().__init__(session, "barrier", name, lease)
        self.parties = parties

    async def wait(self, wait: Duration | None = None) -> None:
        """Waits until all parties have arrived, or raises `Busy` after `wait`."""
        await _loop.wait(self._resource.arrive(self.parties, self._lease, wait))
