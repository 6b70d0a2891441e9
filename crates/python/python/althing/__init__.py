"""Distributed locks, elections, queues and jobs on the database that you already run.

`connect` returns a `Client`, which creates everything else. `althing.aio` has the same names for
asyncio. A duration is a number of seconds or a `datetime.timedelta`.
"""

from . import gossip as gossip
from ._althing import VERSION as _VERSION
from ._client import Client, connect
from ._jobs import Jobs
from ._keys import Keys
from ._locks import Guard, Lock, ReadWriteLock
from ._members import Barrier, Election, Group
from ._password import with_password
from ._pool.machines import Machines
from ._queue import Delivery, Queue
from ._registered import register_type
from ._ring import Ring
from ._share import Peer, Share
from .errors import (
    Aborted,
    Busy,
    Denied,
    Error,
    InvalidInput,
    Lost,
    NotHeld,
    ServerError,
    TaskFailed,
    TimeLimitExceeded,
    Unknown,
    Unreachable,
    Unsafe,
    Unsupported,
)
from .records import (
    Change,
    Counts,
    DeadMessage,
    Entry,
    GossipEvent,
    GossipMember,
    Member,
    Message,
    Node,
    Peeked,
    Policy,
    Progress,
)

__version__ = _VERSION

__all__ = [
    "Aborted",
    "Barrier",
    "Busy",
    "Change",
    "Client",
    "Counts",
    "DeadMessage",
    "Delivery",
    "Denied",
    "Election",
    "Entry",
    "Error",
    "GossipEvent",
    "GossipMember",
    "Group",
    "Guard",
    "InvalidInput",
    "Jobs",
    "Keys",
    "Lock",
    "Lost",
    "Machines",
    "Member",
    "Message",
    "Node",
    "NotHeld",
    "Peeked",
    "Peer",
    "Policy",
    "Progress",
    "Queue",
    "ReadWriteLock",
    "Ring",
    "ServerError",
    "Share",
    "TaskFailed",
    "TimeLimitExceeded",
    "Unknown",
    "Unreachable",
    "Unsafe",
    "Unsupported",
    "connect",
    "register_type",
    "with_password",
]
