"""The plain values that calls take and return."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Literal, NamedTuple

# A `type` statement would hide these from `isinstance` and `get_args`.
Duration = float | timedelta
Stage = Literal["ready", "delayed", "leased", "dead"]


class Member(NamedTuple):
    """A holder or waiter of a lock, a candidate of an election, or a member of a group."""

    token: int
    payload: bytes
    """What the member publishes. For a lock, it is the owner's name."""
    is_shared: bool
    """Whether the member is a reader."""
    age: float | None
    """The seconds since it joined, if the engine records them."""


class Entry(NamedTuple):
    """A key with its value. The revision grows with every write, even across a deletion."""

    key: str
    value: bytes
    revision: int


class Change(NamedTuple):
    """A key that was written, or deleted if `entry` is `None`."""

    key: str
    entry: Entry | None


@dataclass(frozen=True)
class Message:
    """A message of a queue."""

    body: bytes
    id: str | None = None
    """A second message with the same ID is dropped, which makes it safe to send again."""
    key: str | None = None
    """Messages with the same key are delivered one at a time, in order."""
    headers: Mapping[str, str] = field(default_factory=dict)
    delay: Duration = 0
    """The time from sending until the message is ready."""
    expires: Duration | None = None
    """The time from sending after which no attempt starts. The message is deleted then."""
    replace: bool = False
    """Whether it deletes the waiting messages with its key. With a delay, that debounces."""
    max_delay: Duration | None = None
    """With `replace`, the time from the first message of a burst until the last is ready."""


@dataclass(frozen=True)
class Policy:
    """Settings that a group stores. Each replaces that of all its consumers and tasks."""

    attempts: int | None = None
    backoff: tuple[Duration, Duration] | None = None
    time_limit: Duration | None = None
    max_running: int | None = None
    """The number of messages that all consumers hold together."""
    rate: tuple[int, Duration] | None = None
    """The number of attempts that all consumers start together, and in which time."""
    max_dead: int | None = None
    """The number of dead messages above which consumers delete the oldest."""
    dead_retention: Duration | None = None
    """The time from its death after which consumers delete a dead message."""
    burst: int | None = None
    """The number of attempts that can start at once under the rate, after an idle time."""
    max_wait: Duration | None = None
    """How long a ready message may wait before the health report names the group."""


class DeadMessage(NamedTuple):
    """A message that was set aside."""

    message: Message
    attempts: int
    reason: str


class Peeked(NamedTuple):
    """A message that stays in its queue."""

    message: Message
    attempts: int
    time: float | None
    """The Unix time at which it is ready, its lease ends, or it died, if the engine knows."""
    is_blocked: bool
    """Whether it waits for an earlier message with its key."""
    reason: str | None
    """Why it is dead."""


class Counts(NamedTuple):
    """The messages of a queue's group by state. `sent` is the sum of the others."""

    sent: int
    done: int
    ready: int
    leased: int
    delayed: int
    dead: int
    purged: int


class Node(NamedTuple):
    """A node of a ring. Replicas go to different zones and racks where possible."""

    name: str
    weight: int = 1
    zone: str | None = None
    rack: str | None = None


class Progress(NamedTuple):
    """What a peer of a share has done so far. Sizes are in bytes."""

    phase: Literal["waiting", "checking", "fetching", "serving"]
    bytes: int
    """The part of `total` that is checked or stored."""
    total: int
    received: int
    sent: int
    peers: int
    """The number of other peers."""
    fetching: int
    """The number of those that have no whole copy yet."""
    address: str | None
    """Where they reach this peer."""


class GossipMember(NamedTuple):
    """A gossip node, as another one knows it."""

    name: str
    address: str
    status: Literal["alive", "failed", "left"]
    tags: dict[str, str]
    age: float
    """The seconds since it has set its tags."""


class GossipEvent(NamedTuple):
    """What has happened to a gossip node, and the node afterwards."""

    change: Literal["joined", "changed", "failed", "left"]
    member: GossipMember
