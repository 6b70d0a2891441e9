"""`althing.gossip` for asyncio."""

from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Self

from .._gossip import GossipBase, Keys, RemoteBase, start_join
from ..records import Duration, GossipEvent, GossipMember
from . import _loop

__all__ = ["Gossip", "Remote", "join"]


async def join(
    name: str,
    listen: str,
    *,
    seeds: str | Iterable[str] | None = None,
    tags: Mapping[str, str] | None = None,
    keys: Keys | None = None,
    advertise: str | None = None,
    probe_interval: Duration = 1,
) -> "Gossip":
    """Starts a node, and returns when it has the members of a seed."""
    call = start_join(name, listen, seeds, tags, keys, advertise, probe_interval)
    return Gossip(await _loop.wait(call), name)


class Gossip(GossipBase):
    """A node, which runs until `leave` or the interpreter's exit, on any event loop."""

    def watch(self) -> AsyncIterator[GossipEvent]:
        """Yields an event for each living member, and then for each change, until `leave`."""
        return _loop.iterate(self._native.watch(), self)

    async def wait(self) -> None:
        """Waits until `leave`."""
        await _loop.wait(self._native.ended())

    async def leave(self) -> None:
        """Tells the others that this node stops, within about one probe interval."""
        await _loop.wait(self._start_leave())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.leave()


class Remote(RemoteBase):
    """Asks the node at `HOST:PORT` without becoming a member."""

    async def members(self, *, all: bool = False) -> list[GossipMember]:
        """Returns that node's `Gossip.members`."""
        return await _loop.wait(self._native.members(all))

    def watch(self) -> AsyncIterator[GossipEvent]:
        """Yields that node's events, and raises `Unreachable` when it is gone."""
        return _loop.iterate(self._native.watch(), self)

    async def change_tags(self, changes: Mapping[str, str | None]) -> GossipMember:
        """Changes that node's tags, and returns its member."""
        return await _loop.wait(self._native.change_tags(dict(changes)))
