"""Chooses the writer ID (actor) under which a node numbers its writes, so that no two share an ID.

The ID of a write is a *dot*: a (writer ID, counter) pair. The *node clock* is the set of all applied dots.

A data directory can be copied, restored, cloned or repaired without any trace of that in its contents. A node
that continued under the old ID could give two writes the same dot, or cover writes that it has never seen.
The writer ID is therefore separate from the replica ID, which identifies the node as a cluster member. After
a restart, a node reuses the *persistent ID* in its directory only if it can verify that no other node is
writing or has written under it.

* An empty directory uses its new replica ID as its first writer ID, which needs no verification.
* A directory that has lost rows gets a new ID immediately. So does one whose *location* (address, host or
  inode) has changed, which detects every file-by-file copy.
* Otherwise the ID is verified once every member confirms that it knows no later dot under it
  (``node/lifecycle/writer_id_check.py``). Until then the node writes under a temporary ID that is never used
  again.
* After verification the dot counter jumps to a value derived from the wall clock (``first_counter``). That is
  above every dot ever issued, including dots that survive only in a client's causal context.
* A node that sees a dot under its own ID that it did not issue switches to a new ID.

A node does not simply take a new ID at every start, because each ID costs 26 bytes in the node clock and 16
bytes in every ``mv`` key written under it.

A virtual machine that is rolled back or cloned together with its memory cannot be detected, because the node
does not restart.
"""

import struct
from collections.abc import Callable
from random import Random

from kvgossip.errors import StoreError
from kvgossip.model.causality.dot import START_WALL_MS_MAX, Dot, first_counter
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import ReplicaId
from kvgossip.node.interface.identity import Identity, new_replica_id
from kvgossip.store.interface import Store

META_WRITER = "writer"
RANGES_MAX = 200
"""The node takes a new ID once the persistent one has this many intervals in the node clock.

Each verified restart adds an interval, and the clock keeps at most 256 per writer.
"""

_ID = struct.Struct(">Q")


class DotIssuer:
    """Issues the dots of local writes. ``id`` is the current writer ID."""

    def __init__(
        self,
        store: Store,
        clock: NodeClock,
        identity: Identity,
        *,
        location: str,
        rng: Random,
        lost_rows: bool,
        handle_renewed: Callable[[str], None],
    ) -> None:
        """Choose the initial writer ID. ``lost_rows`` is True if the store may have lost rows.

        Raises ``StoreError`` if the stored record is corrupt.
        """
        self._rng = rng
        self._location = location
        self._handle_renewed = handle_renewed
        record = store.get_meta(META_WRITER)
        stored_id, stored_location = (None, "") if record is None else _decode(record)
        # The stored location is empty if there is no record, or if ``without_location`` has stripped it.
        self.has_moved = not identity.is_new and stored_location not in ("", location)
        """True if the data directory was last used at another location, so that it may be a copy."""
        is_reusable = stored_location == location and not lost_rows
        if identity.is_new:
            self.persistent_id, self.is_verified = identity.replica, True
        elif stored_id is None or not is_reusable or len(clock.ranges.get(stored_id, ())) >= RANGES_MAX:
            self.persistent_id, self.is_verified = new_replica_id(rng), True
        else:
            self.persistent_id, self.is_verified = stored_id, False
        self.persistent_counter = clock.max_counter(self.persistent_id)
        """The highest dot counter of the persistent ID at startup."""
        self.id = self.persistent_id if self.is_verified else new_replica_id(rng)
        self.counter = clock.max_counter(self.id)
        """The highest dot counter issued under ``id``, including staged writes."""
        self.issued_count = 0
        """The number of dots issued since startup under any ID, including those of failed commits."""
        self.history_count = 0
        """How many of these dots were for history rows rather than client writes."""
        self._counter_floor = 1
        """The lowest counter for the next dot. Verification raises it to ``first_counter``."""

    def record(self) -> bytes:
        """Encode the persistent ID and the location for the data directory."""
        return _ID.pack(self.persistent_id) + self._location.encode()

    def next_dot(self) -> Dot:
        """Return the next unused dot. No other node sees a dot until it is committed with its entry."""
        # Equivalent to ``Dot(id, counter)``, but three times as fast.
        return tuple.__new__(Dot, (self.id, max(self.counter + 1, self._counter_floor)))

    def record_issued(self, dot: Dot) -> None:
        """Record that a write has used the dot from ``next_dot``."""
        self.counter = dot.counter
        self.issued_count += 1

    def is_own(self, replica: ReplicaId) -> bool:
        return replica == self.id or replica == self.persistent_id

    def has_conflict(self, max_counter_seen: Callable[[ReplicaId], int]) -> bool:
        """Return True if a client or peer has seen a dot under this node's IDs that it did not issue.

        ``max_counter_seen`` returns the highest counter that the client or peer has seen from a writer.
        """
        if max_counter_seen(self.id) > self.counter:
            return True
        return not self.is_verified and max_counter_seen(self.persistent_id) > self.persistent_counter

    def check_invariants(self) -> None:
        is_persistent = self.id == self.persistent_id
        assert self.is_verified == is_persistent, "the persistent ID must be in use exactly if it is verified"

    def check_against(self, clock: NodeClock) -> None:
        """Assert that ``clock`` has no dots under this node's IDs that the node did not issue."""
        assert self.counter == clock.max_counter(self.id)
        if not self.is_verified:
            is_sole_writer = clock.max_counter(self.persistent_id) == self.persistent_counter
            assert is_sole_writer, "a conflict on the persistent writer ID was missed"

    def rollback(self, clock: NodeClock) -> None:
        """Reuse the dots above ``clock``, whose writes were discarded before any other node saw them."""
        self.counter = clock.max_counter(self.id)

    def mark_verified(self, wall_ms: int) -> None:
        """Switch to the persistent ID now that it is verified, unless the wall clock is implausible."""
        if not self.is_verified and wall_ms < START_WALL_MS_MAX:
            self.is_verified = True
            self.id, self.counter = self.persistent_id, self.persistent_counter
            self._counter_floor = first_counter(self.counter, wall_ms)

    def renew(self, reason: str) -> None:
        """Switch to a new random ID, because another node has written under one of this node's IDs."""
        self.id = self.persistent_id = new_replica_id(self._rng)
        self.is_verified = True
        self.counter = self.persistent_counter = 0
        self._counter_floor = 1
        self._handle_renewed(reason)


def without_location(record: bytes | None) -> bytes | None:
    """Strip the location from a record. The next start takes a new ID, but does not report ``has_moved``."""
    return None if record is None else record[: _ID.size]


def _decode(record: bytes) -> tuple[ReplicaId, str]:
    if len(record) < _ID.size:
        raise StoreError("the writer ID record in the data directory is corrupt")
    return ReplicaId(_ID.unpack_from(record)[0]), record[_ID.size :].decode(errors="replace")
