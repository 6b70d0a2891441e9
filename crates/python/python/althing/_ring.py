"""Consistent hashing."""

import warnings
from collections.abc import Iterable, Mapping

from . import _althing
from ._base import encode
from .records import Node


class Ring:
    """Maps keys to nodes. A ring with one more node moves only that node's share of the keys.

    It gives the same owners as the Rust crate and `althing ring`.
    """

    def __init__(self, nodes: Iterable[str | Node]) -> None:
        # The numbers can also be ports, so they are not taken for weights.
        if isinstance(nodes, Mapping) and any(isinstance(it, int | float) for it in nodes.values()):
            hint = "write `Node(name, weight=...)` for weights, or else `list(nodes)`"
            warnings.warn(f"a ring ignores the values of a mapping ({hint})", stacklevel=2)

        self.nodes = tuple(Node(node) if isinstance(node, str) else node for node in nodes)
        self._native = _althing.Ring(self.nodes)

    def owner(self, key: str | bytes) -> str | None:
        """Returns the name of the node that owns `key`, or `None` if the ring is empty."""
        return self._native.owner(encode(key))

    def replicas(self, key: str | bytes, count: int) -> list[str]:
        """Returns the names of up to `count` distinct nodes for `key`, the owner first."""
        return self._native.replicas(encode(key), count)
