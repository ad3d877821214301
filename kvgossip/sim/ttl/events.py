"""The record of one simulated TTL run: which requests were made, when, and what their nodes had received.

Each event is identified by a power of two, so a set of events is a bit mask. A PUT or an increment also uses
its ID as its value. A read therefore shows exactly which writes are visible: a counter that reads 5 contains
the writes 1 and 4, and not the write 2.
"""

from collections.abc import Iterable
from typing import NamedTuple

from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.ids import Key, is_collection_key, is_element
from kvgossip.sim.ttl.commands import Action


class Event(NamedTuple):
    """One client request.

    It has three times because clocks are skewed. Suppose that a node's clock shows 100, and it has received
    an event from time 103 and an unrelated write from time 105. Then ``wall_ms`` is 100, ``causal_ms`` is
    103, and ``hlc_ms``, which decides last-write-wins order, is 105.
    """

    id: int
    action: Action
    key: Key
    node: int
    observed: int
    """The earlier events that had reached the node, as a bit mask."""
    wall_ms: int
    """The node's wall clock."""
    causal_ms: int
    """The greatest ``wall_ms`` of this event and those that it has observed."""
    hlc_ms: int
    """The latest time that the node had heard of, also through other keys. At most the clock skew ahead."""
    expires_ms: int | None
    """The expiry time that the request set, ``NO_TTL`` if it cleared the TTL, or None if it did neither."""
    found_key: bool
    """True if a read on the node just before the request would have returned data."""

    @property
    def is_kv_put(self) -> bool:
        """True for a PUT of a plain key, rather than of a set member or map field."""
        return self.action is Action.PUT and not is_element(self.key)

    @property
    def changes_ttl(self) -> bool:
        """True if the request set or cleared the TTL."""
        return self.expires_ms is not None

    @property
    def requested_expiry_ms(self) -> int | None:
        """The expiry time that the request set, or None if it set none."""
        return None if self.expires_ms == NO_TTL else self.expires_ms

    def has_observed(self, other: "Event") -> bool:
        return bool(self.observed & other.id)

    def is_after(self, other: "Event") -> bool:
        """Return True if this event is later. Concurrent events in the same millisecond have no order."""
        return self.hlc_ms > other.hlc_ms or self.has_observed(other)

    def is_kv_put_unseen_by(self, change: "Event") -> bool:
        """Return True for a ``kv`` PUT that had not reached the node of ``change``."""
        return self.is_kv_put and change is not self and not change.has_observed(self)

    def deletes(self, write: "Event") -> bool:
        """Return True if this PUT or DELETE has observed ``write`` and applies to its key.

        A run has at most one set or map, so a delete of a whole collection applies to every write.
        """
        return self.has_observed(write) and (self.key == write.key or is_collection_key(self.key))


def undeleted_writes(events: Iterable[Event]) -> list[Event]:
    """Return the PUTs and increments that no PUT or DELETE has observed."""
    writes: list[Event] = []
    for event in events:
        if event.action in (Action.PUT, Action.DELETE):
            writes = [write for write in writes if not event.deletes(write)]
        if event.action in (Action.PUT, Action.INCREMENT):
            writes.append(event)
    return writes
