"""Gossip: who is alive and which tags they have, without an engine or any other server.

Each node has its own view, and all views agree once messages arrive. For a decision that must be
the same everywhere, take a lock. `althing.aio.gossip` has the same names for asyncio.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Self

from ._base import iterate
from ._gossip import GossipBase, Keys, RemoteBase, start_join
from .records import Duration, GossipEvent, GossipMember

__all__ = ["Gossip", "Remote", "join"]


def join(
    name: str,
    listen: str,
    *,
    seeds: str | Iterable[str] | None = None,
    tags: Mapping[str, str] | None = None,
    keys: Keys | None = None,
    advertise: str | None = None,
    probe_interval: Duration = 1,
) -> "Gossip":
    """Starts a node, and returns when it has the members of a seed.

    If no seed answers, it logs that, returns alone and goes on trying.

    Args:
        name: No other living node may have it.
        listen: The `HOST:PORT` for both TCP and UDP. The port 0 stands for a free one.
        seeds: The `HOST:PORT` of nodes to join. The default is the variable `ALTHING_GOSSIP_SEED`.
        tags: What this node publishes, up to 512 bytes.
        keys: Their text, or a `Path` to it. The default is `ALTHING_GOSSIP_KEY`, or the file
            of `ALTHING_GOSSIP_KEY_FILE`. A node without any stays on loopback.
        advertise: The `HOST:PORT` at which others reach this node, as behind a port mapping.
        probe_interval: A silent member has failed after about seven of them.

    Raises:
        Busy: A living node has this name.
        Denied: The seeds have other keys.
    """
    call = start_join(name, listen, seeds, tags, keys, advertise, probe_interval)
    return Gossip(call.wait(), name)


class Gossip(GossipBase):
    """A node, which runs until `leave` or the interpreter's exit, even while Python is busy.

    If a newer node takes its name, it stops, and its methods raise `Busy`.
    """

    def watch(self) -> Iterator[GossipEvent]:
        """Yields an event for each living member, and then for each change, until `leave`."""
        return iterate(self._native.watch(), self)

    def wait(self) -> None:
        """Blocks until `leave`."""
        self._native.ended().wait()

    def leave(self) -> None:
        """Tells the others that this node stops, within about one probe interval."""
        self._start_leave().wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.leave()


class Remote(RemoteBase):
    """Asks the node at `HOST:PORT` without becoming a member. `keys` is as for `join`."""

    def members(self, *, all: bool = False) -> list[GossipMember]:
        """Returns that node's `Gossip.members`."""
        return self._native.members(all).wait()

    def watch(self) -> Iterator[GossipEvent]:
        """Yields that node's events, and raises `Unreachable` when it is gone."""
        return iterate(self._native.watch(), self)

    def change_tags(self, changes: Mapping[str, str | None]) -> GossipMember:
        """Changes that node's tags, and returns its member."""
        return self._native.change_tags(dict(changes)).wait()
