"""The API of `althing` for asyncio. The blocking classes of the same names describe each method.

A cancelled wait leaves nothing behind. A cancelled write or release still finishes. Records and
exceptions are those of `althing`.
"""

from . import gossip as gossip
from . import outbox as outbox
from ._client import Client, connect
from ._keys import Keys
from ._locks import Guard, Lock, ReadWriteLock
from ._members import Barrier, Election, Group
from ._queue import Delivery, Queue
from ._share import Peer, Share

__all__ = [
    "Barrier",
    "Client",
    "Delivery",
    "Election",
    "Group",
    "Guard",
    "Keys",
    "Lock",
    "Peer",
    "Queue",
    "ReadWriteLock",
    "Share",
    "connect",
]
