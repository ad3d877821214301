"""Lets the watches of one target read a changed row once.

Every watch keeps its own position, so none waits for another. The first to deliver some keys leaves
the result here, and a watch whose queue starts with the same keys reuses it.

Invariant: a result is never older than the last notification. The registry clears all results at every
commit and expiry poll, which also keeps an idle node from retaining values.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import NO_TTL, Expiry
from kvgossip.model.ids import Key
from kvgossip.replica.reads.view import read_collection_expiry
from kvgossip.replica.watches.changes import ChangeReason
from kvgossip.replica.watches.queues import DeliveryRound
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.committed_rows import RowReader

BYTES_MAX = 2 << 20
"""The total size of the results. The newest one is kept even if it is larger."""
ROW_OVERHEAD_BYTES = 1 << 10
"""An allowance for the objects that describe a row."""


class KeyUpdate(NamedTuple):
    """The current state of a changed key. ``entry`` is None if its row has been removed."""

    key: Key
    entry: Entry | None
    version: str
    """The entry's ETag."""
    is_caused_by_expiry: bool
    is_ttl_only: bool = False
    """True if the TTL changed but the value did not."""


@dataclass(slots=True, eq=False)
class QueueRead:
    """The result of reading one step's worth of keys from the front of a queue."""

    taken: list[tuple[Key, ChangeReason]] = field(default_factory=list)
    changes: list[KeyUpdate] = field(default_factory=list)
    corrupt_keys: list[Key] = field(default_factory=list)
    size: int = 0
    """The stored bytes of ``changes``."""
    last_expiry_ms: int = NO_TTL
    """The latest expiry time in the rows, including those that need not be sent."""
    round_identity: object = None
    """Spares the watches that share the round from comparing its keys with ``taken``."""
    events: object = None
    """What the consumer has derived from ``changes``. It is kept here to be shared and dropped with them."""


class SharedReads:
    def __init__(self, rows: RowReader) -> None:
        self._rows = rows
        self._reads: dict[tuple[WatchTarget, Key, int], QueueRead] = {}
        """By target, and the first key and length of the queue."""
        self._collection_expiries: dict[Key, Expiry | None] = {}
        """At most one for each watch since the last poll."""
        self._size = 0

    def find(self, target: WatchTarget, round_: DeliveryRound, offset: int) -> QueueRead | None:
        """Return a read of the keys of ``round_`` from ``offset`` on, or of the first of them."""
        read = self._reads.get((target, round_.keys[offset], len(round_.keys) - offset))
        if read is None or read.round_identity is round_.identity:
            return read
        return read if read.taken == round_.items(offset, offset + len(read.taken)) else None

    def add(self, target: WatchTarget, round_: DeliveryRound, offset: int, read: QueueRead) -> None:
        """Offer ``read`` to other watches."""
        if any(reason is ChangeReason.MAYBE_CHANGED for _, reason in read.taken):
            return  # the result depends on the client's token
        size = read.size + ROW_OVERHEAD_BYTES * len(read.taken)
        if self._size + size > BYTES_MAX:
            self.clear()
        self._size += size
        read.round_identity = round_.identity
        self._reads[target, round_.keys[offset], len(round_.keys) - offset] = read

    def collection_expiry(self, collection: Key) -> Expiry | None:
        """Return the expiry of a set or map. Raises ``CorruptRowError``."""
        if collection not in self._collection_expiries:
            self._collection_expiries[collection] = read_collection_expiry(self._rows, collection)
        return self._collection_expiries[collection]

    def clear(self) -> None:
        self._reads.clear()
        self._collection_expiries.clear()
        self._size = 0

    def check_invariants(self) -> None:
        assert self._size <= BYTES_MAX or len(self._reads) <= 1, "the shared reads exceed their limit"
