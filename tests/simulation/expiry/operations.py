"""Draws and records client operations on the counters, sets and maps that use TTLs.

A *drop* deletes a whole set or map. Every increment adds 1, and every PUT has an empty body.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from random import Random

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import (
    Key,
    Kind,
    collection_of,
    is_element,
    kind_of,
    make_collection_key,
    make_element_key,
)
from kvgossip.replica.interface.results import NoChange, Rejected, Written
from kvgossip.replica.replica import Replica
from kvgossip.replica.writes.operations import Change, DropCollection, Increment, Touch, Write
from tests.simulation.world.history import COUNTER_PREFIX

TTL_MS = (500, 3_000, 20_000)
ELEMENT_COUNT = 4
COUNTERS = tuple(Key(COUNTER_PREFIX + b"brief %d" % i) for i in range(2))
COLLECTIONS = tuple(make_collection_key(kind, b"brief") for kind in (Kind.SET, Kind.MAP))
OWNERS = (*COUNTERS, *COLLECTIONS)


@dataclass(slots=True, eq=False)
class Operation:
    """A client request, and what the node that accepted it knew at the time."""

    change: Change
    dot: Dot
    seen: NodeClock
    """The dots of the writes that the node had applied."""
    wall_ms: int
    """The node's wall clock, which is a lower bound of the write's HLC timestamp."""
    stamp_ms_max: int
    """An upper bound of that timestamp. The HLC can run ahead of the wall clock."""
    is_acked: bool = False
    may_create: bool = True
    """False if the response said that the key already existed, in which case an increment sets no TTL."""

    def record_outcome(self, outcome: Written | NoChange | Rejected) -> None:
        self.is_acked = not isinstance(outcome, Rejected)
        self.may_create = not isinstance(outcome, Written) or outcome.created

    def is_in(self, clock: NodeClock) -> bool:
        """Return True if the operation was acknowledged, and a node with this clock has applied it."""
        return self.is_acked and clock.covers(self.dot)

    def has_observed(self, other: Operation) -> bool:
        return other.is_in(self.seen)

    def is_certainly_before(self, other: Operation) -> bool:
        """Return True if this operation has the earlier timestamp, wherever both lie within their bounds."""
        return self.stamp_ms_max < other.wall_ms

    @property
    def key(self) -> Key:
        return self.change.key

    @property
    def is_increment(self) -> bool:
        return isinstance(self.change, Increment)

    @property
    def is_delete(self) -> bool:
        return isinstance(self.change, Write) and self.change.value is None

    @property
    def is_put(self) -> bool:
        return isinstance(self.change, Write) and not self.is_delete

    @property
    def is_drop(self) -> bool:
        return isinstance(self.change, DropCollection)

    @property
    def expires_ms(self) -> int:
        """The expiry time that this operation gives its key, or ``NO_TTL``."""
        match self.change:
            case Touch(_, expires_ms) | Write(_, Value(_, _, expires_ms)):
                return expires_ms
            case Increment(_, _, expires_ms) if self.may_create:
                return expires_ms
        return NO_TTL

    @property
    def expires_ms_max(self) -> int:
        """An upper bound of the stored expiry time, which always follows the timestamp of its write."""
        return max(self.expires_ms, self.stamp_ms_max + 1)

    def __str__(self) -> str:
        return f"{self.change} as {self.dot} at {self.wall_ms}"


@contextmanager
def recording(
    earlier: list[Operation], change: Change, replica: Replica, wall_ms: int
) -> Iterator[Operation]:
    """Wrap the submission of ``change``. If it writes anything, append it to its owner's ``earlier`` ones.

    This reads the replica's private state, because the node may crash before it responds.
    """
    group_commit = replica.group_commit
    # A write's timestamp exceeds those in the rows that it reads, even if a fast clock set them.
    inherited_ms = earlier[-1].stamp_ms_max if earlier else 0
    stamp_ms_max = max(wall_ms, timestamp_ms(group_commit.hlc.last), inherited_ms)
    operation = Operation(change, group_commit.writer.next_dot(), group_commit.clock, wall_ms, stamp_ms_max)
    yield operation
    # A request that was rejected or changed nothing has not used its dot.
    if group_commit.clock.covers(operation.dot):
        earlier.append(operation)


def owner_of(key: Key) -> Key:
    return collection_of(key) if is_element(key) else key


def value_keys(owner: Key) -> list[Key]:
    if owner in COUNTERS:
        return [owner]
    return [make_element_key(owner, b"%d" % i) for i in range(ELEMENT_COUNT)]


def draw_change(rng: Random, wall_ms: int) -> Change:
    expires_ms = rng.choice((NO_TTL, wall_ms + rng.choice(TTL_MS), wall_ms + rng.choice(TTL_MS)))
    if rng.random() < 0.4:
        key, roll = rng.choice(COUNTERS), rng.random()
        if roll < 0.6:
            return Increment(key, 1, expires_ms)
        return Touch(key, expires_ms) if roll < 0.9 else Write(key, None)
    collection, roll = rng.choice(COLLECTIONS), rng.random()
    if roll < 0.3:
        return Touch(collection, expires_ms)
    if roll < 0.4:
        return DropCollection(collection)
    element = rng.choice(value_keys(collection))
    if roll < 0.5 and kind_of(collection) is Kind.MAP:
        return Increment(element, 1, expires_ms)
    return Write(element, None if roll < 0.65 else Value(b"", "", expires_ms))
