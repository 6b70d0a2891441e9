"""What the blocking and the asyncio API of gossip share: everything that does not wait."""

import atexit
import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from . import _althing
from ._ring import Ring
from .errors import InvalidInput
from .records import Duration, GossipMember, Node

type Keys = str | os.PathLike[str]

# A node stays a member although the program has no reference to it.
_joined: set[_althing.Gossip] = set()


class Joining(NamedTuple):
    """The settings of a node."""

    name: str
    listen: str
    seeds: list[str]
    tags: dict[str, str]
    keys: str | None
    advertise: str | None
    probe_interval: Duration


def start_join(
    name: str,
    listen: str,
    seeds: str | Iterable[str] | None,
    tags: Mapping[str, str] | None,
    keys: Keys | None,
    advertise: str | None,
    probe_interval: Duration,
) -> _althing.Call[_althing.Gossip]:
    """Starts a node for the arguments of `althing.gossip.join`."""
    seeds = os.environ.get("ALTHING_GOSSIP_SEED", "") if seeds is None else seeds
    seeds = seeds.replace(",", " ").split() if isinstance(seeds, str) else list(seeds)
    return _althing.Gossip.join(
        Joining(name, listen, seeds, dict(tags or {}), _keys(keys), advertise, probe_interval)
    )


class GossipBase:
    """The local view of a node."""

    def __init__(self, native: _althing.Gossip, name: str) -> None:
        self._native = native
        self._ring = Ring([])
        self.name = name
        self.address = native.address
        """The `IP:PORT` at which others reach this node."""
        _joined.add(native)

    def members(self, *, all: bool = False) -> list[GossipMember]:
        """Returns the living members with this one, by name. It sends no request.

        Args:
            all: It adds those that this node has seen fail or leave in the last day.
        """
        return self._native.members(all)

    def ring(self) -> Ring:
        """Returns a hash ring of the living members' names. It is cheap to call for each key."""
        ring = self._ring
        if changed := self._native.ring(ring._native):
            ring = Ring.__new__(Ring)
            ring._native, ring.nodes = changed[0], tuple(map(Node, changed[1]))
            self._ring = ring
        return ring

    def change_tags(self, changes: Mapping[str, str | None]) -> None:
        """Sets each tag to its value, or removes it for `None`. Others see all changes or none."""
        self._native.change_tags(dict(changes))

    def set_keys(self, keys: Keys) -> None:
        """Replaces the keys of this node, as a step of a rotation."""
        self._native.set_keys(_text(keys))

    def _start_leave(self) -> _althing.Call[object]:
        _joined.discard(self._native)
        return self._native.leave()

    def __repr__(self) -> str:
        return f"<Gossip {self.name!r} at {self.address}>"


class RemoteBase:
    """The address and the keys of a node in another process."""

    def __init__(self, address: str, *, keys: Keys | None = None, timeout: Duration = 5) -> None:
        self.address = address
        self._native = _althing.Remote(address, _keys(keys), timeout)

    def __repr__(self) -> str:
        return f"<Remote {self.address}>"


def _keys(given: Keys | None) -> str | None:
    """Returns the given keys, or those that the command would use."""
    if given is not None:
        return _text(given)
    text, file = (os.environ.get(it) for it in ["ALTHING_GOSSIP_KEY", "ALTHING_GOSSIP_KEY_FILE"])
    if text and file:
        raise InvalidInput("ALTHING_GOSSIP_KEY and ALTHING_GOSSIP_KEY_FILE are set (unset one)")
    return _text(Path(file)) if file else text or None


def _text(keys: Keys) -> str:
    if isinstance(keys, str):
        # Any long text is a valid key, and a path would be an easy one to guess.
        if keys.endswith(".key") or os.path.isfile(keys):
            raise InvalidInput("`keys` is the name of a file (pass a `Path` to read it)")
        return keys
    try:
        return Path(keys).read_text("utf-8")
    except OSError as error:
        reason = error.strerror
    except UnicodeError:
        reason = "it is not UTF-8"
    # The path can be a key that was meant as text.
    raise InvalidInput(f"cannot read the key file: {reason}")


# The hook of `_base` is older, so it runs later, and waits for these calls.
@atexit.register
def _leave_all() -> None:
    for node in _joined.copy():
        node.leave()
