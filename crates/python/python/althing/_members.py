"""Elections, groups and barriers."""

from collections.abc import Callable, Iterator
from typing import Concatenate

from . import _althing
from ._base import Claim, Session, Waits, iterate, payload_or_name
from ._callables import completed, require_plain
from ._locks import Guard
from .errors import Lost
from .records import Duration, Member


class _Membership:
    def __init__(self, session: Session, kind: str, name: str, lease: Duration) -> None:
        self.name = name
        self._session = session
        self._resource = _althing.Resource(session.connection, kind, name)
        self._lease = lease
        self._waits = Waits()

    def _hold(self, payload: str | bytes | None, wait: Duration | None) -> Guard:
        call = self._resource.acquire(Claim(self._lease, payload=payload_or_name(payload)), wait)
        with self._waits.track(call):
            return Guard(call.wait(), self._session, self.name)


class Election(_Membership):
    """A leader election. Each candidate publishes a payload, which is `HOST:PID` by default."""

    def __init__(
        self, session: Session, name: str, candidate: str | bytes | None, lease: Duration
    ) -> None:
        super().__init__(session, "election", name, lease)
        self._candidate = candidate

    def campaign(self, *, wait: Duration | None = None) -> Guard:
        """Blocks until this candidate leads. Releasing the guard resigns.

        Raises:
            Busy: Another candidate led for the whole `wait`.
        """
        return self._hold(self._candidate, wait)

    def run[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Campaigns, calls `function` once, and resigns.

        Raises:
            InvalidInput: The function is an `async def` or a generator, or returns an awaitable.
            Lost: The leadership was lost while the function ran.
        """
        require_plain(function)
        with self.campaign():
            return completed(function(*args, **kwargs))

    def lead[**P, T](
        self, function: Callable[Concatenate[Guard, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Calls `function` with the guard while leading, and again after each new election.

        The function stops by `guard.check()` or `guard.held`. The call ends when the function ends
        with the leadership still held. The function is a plain one, as for `run`.
        """
        require_plain(function)
        while True:
            guard, was_held = self.campaign(), False
            try:
                with guard:
                    try:
                        return completed(function(guard, *args, **kwargs))
                    except Lost:
                        was_held = guard.held
                        raise
            except Lost:
                # The function has lost something else.
                if was_held:
                    raise

    def leader(self) -> Member | None:
        """Returns the current leader."""
        return self._resource.leader().wait()

    def contenders(self) -> list[Member]:
        """Returns the leader and then the other candidates, in order."""
        return self._resource.members().wait()

    def watch(self) -> Iterator[Member | None]:
        """Yields the current leader and then each change. States in between are skipped."""
        return iterate(self._resource.watch_leader(), self._session)

    def cancel(self) -> None:
        """Makes the campaigns that wait through this object raise `Aborted`."""
        self._waits.cancel()


class Group(_Membership):
    """A list of live members, each with a payload such as its address."""

    def __init__(self, session: Session, name: str, lease: Duration) -> None:
        super().__init__(session, "group", name, lease)

    def join(self, payload: str | bytes | None = None) -> Guard:
        """Joins the group. Releasing the guard leaves it."""
        return self._hold(payload, None)

    def members(self) -> list[Member]:
        """Returns the members in the order in which they joined."""
        return self._resource.members().wait()

    def watch(self) -> Iterator[list[Member]]:
        """Yields the current members and then each change. States in between are skipped."""
        return iterate(self._resource.watch_members(), self._session)


class Barrier(_Membership):
    """A reusable barrier for up to about 100 parties."""

    def __init__(self, session: Session, name: str, parties: int, lease: Duration) -> None:
        super().__init__(session, "barrier", name, lease)
        self.parties = parties

    def wait(self, wait: Duration | None = None) -> None:
        """Blocks until all parties have arrived, or raises `Busy` after `wait`."""
        self._resource.arrive(self.parties, self._lease, wait).wait()
