"""The sources of the dots and HLC timestamps of local writes. No two writes may share a dot.

A data directory can be copied, restored, cloned or repaired without any trace of that in its contents. A node
that continued under the old ID could give two writes the same dot, or cover writes that it has never seen.
The writer ID is therefore separate from the replica ID, which identifies the node as a cluster member. After
a restart, a node reuses the *persistent ID* in its directory only if it can verify that no other node is
writing or has written under it.

* An empty directory uses its new replica ID as its first writer ID, which needs no verification.
* A directory that has lost rows gets a new ID immediately. So does one whose *location* (address, host or
  inode) has changed, which detects every file-by-file copy.
* Otherwise the ID is verified once every member confirms that it knows no later dot under it
  (``bootstrap/writer_id_check.py``). Until then the node writes under a temporary ID that is never used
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
from collections.abc import Callable, Sequence
from random import Random

from kvgossip.errors import StoreError
from kvgossip.model.causality.dot import START_WALL_MS_MAX, Dot, first_counter
from kvgossip.model.causality.hlc import (
    LOGICAL_BITS,
    TIMESTAMP_ZERO,
    Timestamp,
    next_timestamp,
    observe_timestamp,
    timestamp_ms,
)
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Address, Key, ReplicaId
from kvgossip.named_tuples import new_tuple
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.identity import Identity, new_replica_id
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
        """Choose the initial writer ID.

        Raises ``StoreError`` if the stored record is corrupt.
        """
        self._rng = rng
        self._replica = identity.replica
        self._location = location
        self._handle_renewed = handle_renewed
        record = store.get_meta(META_WRITER)
        stored_id, stored_location = (None, "") if record is None else _decode(record)
        # The stored location is empty if there is no record, or if ``without_location`` has stripped it.
        self.has_moved = not identity.is_new and stored_location not in ("", location)
        """True if the data directory was last used at another location, so that it may be a copy."""
        self.copied_from = _find_original(stored_location, location) if self.has_moved else None
        """The address in the last run's location, if that run was in another directory."""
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

    @property
    def id_unless_replica(self) -> int:
        """``id`` as messages carry it: 0 if it equals the replica ID, which the receiver knows."""
        return 0 if self.id == self._replica else self.id

    def record(self) -> bytes:
        """Encode the persistent ID and the location for the data directory."""
        return _ID.pack(self.persistent_id) + self._location.encode()

    def next_dot(self) -> Dot:
        """Return the next unused dot. No other node sees a dot until it is committed with its entry."""
        return new_tuple(Dot, (self.id, max(self.counter + 1, self._counter_floor)))

    def record_issued(self, dot: Dot) -> None:
        """Record that a write has used the dot from ``next_dot``."""
        self.counter = dot.counter
        self.issued_count += 1

    def is_own(self, replica: ReplicaId) -> bool:
        return replica == self.id or replica == self.persistent_id

    def has_conflict(self, max_counter_seen: Callable[[ReplicaId], int]) -> bool:
        """Return True if a client or peer has seen a dot under this node's IDs that it did not issue."""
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


def _find_original(stored_location: str, location: str) -> Address | None:
    """Return the address in ``stored_location`` if the inodes differ. A simulated location has no inode."""
    old, new = stored_location.split(" "), location.split(" ")
    return Address(old[0]) if len(old) > 1 and len(new) > 1 and old[-1] != new[-1] else None


def _decode(record: bytes) -> tuple[ReplicaId, str]:
    if len(record) < _ID.size:
        raise StoreError("the writer ID record in the data directory is corrupt")
    return ReplicaId(_ID.unpack_from(record)[0]), record[_ID.size :].decode(errors="replace")


class HlcSource:
    """The node's highest HLC timestamp, both as committed and including staged writes.

    Each timestamp is later than all that the node has used or seen, except those that are *ahead*: further in
    the future than the drift limit, so that they must come from a wrong clock. A remote timestamp that is
    ahead does not advance the HLC. If the local clock was wrong, the HLC is reset once that becomes apparent,
    so that later writes are not dated in the future.

    The reset goes back only to the *GC floor*, up to which the cluster collects tombstones, because new
    writes must stay later than those tombstones. If the floor is itself ahead, the HLC is reset to zero.
    """

    def __init__(
        self, committed: Timestamp, *, drift_ms_max: int, latest_ahead: Timestamp = TIMESTAMP_ZERO
    ) -> None:
        self._drift_ms_max = drift_ms_max
        self.committed = committed
        """The persisted timestamp. All later writes get a higher one, unless the HLC is reset."""
        self.last = committed
        """The timestamp including staged writes."""
        self._gc_floor = TIMESTAMP_ZERO
        self.reset_count = 0
        self.ahead_count = 0
        """How many remote timestamps were beyond the drift limit."""
        self.latest_ahead = latest_ahead
        """The latest timestamp that was ahead. No stored row is later than both this and ``last``."""
        self.latest_timestamps: dict[Key, Timestamp] = {}
        """Caches the latest timestamp in some sets and maps, until the next timestamp that is ahead."""

    def record_ahead(self, timestamp: Timestamp) -> None:
        self.latest_ahead = max(self.latest_ahead, timestamp)
        self.latest_timestamps.clear()

    def is_ahead(self, timestamp: Timestamp, now: Now) -> bool:
        return timestamp_ms(timestamp) > now.wall_ms + self._drift_ms_max

    # -- local writes

    def next(self, now: Now, *, above: Timestamp) -> Timestamp:
        """Return a timestamp for a local write that replaces an entry with the timestamp ``above``.

        This does not advance the HLC, as the write may still be rejected. Call ``use`` once it is staged.
        """
        if self.last >> LOGICAL_BITS > now.wall_ms + self._drift_ms_max:  # ``is_ahead``, inlined for speed
            self.reset_if_ahead(now)
        return next_timestamp(self.last, wall_ms=now.wall_ms, above=above)

    def use(self, timestamp: Timestamp, now: Now) -> None:
        """Advance the HLC to the timestamp of a staged write, unless that is beyond the drift limit.

        A write that replaces an entry dated next year must be dated next year too, in order to win. Writes to
        other keys must not inherit that date.
        """
        if timestamp >> LOGICAL_BITS > now.wall_ms + self._drift_ms_max:  # ``is_ahead``, inlined for speed
            self.record_ahead(timestamp)
        elif timestamp > self.last:
            self.last = timestamp

    # -- remote timestamps

    def observe(self, remote: Timestamp, now: Now) -> None:
        """Advance the HLC to a remote timestamp, unless it is beyond the drift limit."""
        if self.is_ahead(remote, now):
            self.ahead_count += 1
            self.record_ahead(remote)
        self.last = observe_timestamp(self.last, remote, wall_ms=now.wall_ms, drift_ms_max=self._drift_ms_max)

    def observe_all(self, remote: Sequence[Timestamp], now: Now) -> None:
        """Observe several timestamps. Only the latest matters, unless it is beyond the drift limit."""
        latest = max(remote, default=TIMESTAMP_ZERO)
        if self.is_ahead(latest, now):
            for timestamp in remote:
                self.observe(timestamp, now)
        else:
            self.observe(latest, now)

    def set_gc_floor(self, until: Timestamp) -> None:
        """Record that other nodes have collected tombstones up to ``until``.

        A write with an earlier timestamp could lose to such a tombstone on a node that still has it.
        """
        self._gc_floor = until

    def raise_to(self, timestamp: Timestamp) -> None:
        """Ensure that all later writes get a timestamp above ``timestamp``."""
        self.last = max(timestamp, self.last)

    def reset_if_ahead(self, now: Now) -> None:
        """Reset the HLC if it is beyond the drift limit, which shows that the wall clock was wrong."""
        if self.is_ahead(self.last, now):
            self.record_ahead(self.last)
            self.last = TIMESTAMP_ZERO if self.is_ahead(self._gc_floor, now) else self._gc_floor
            self.reset_count += 1

    # -- the commit

    def handle_committed(self, timestamp: Timestamp) -> None:
        self.committed = timestamp

    def rollback(self) -> None:
        """Revert to the committed timestamp after the staged writes were discarded."""
        self.last = self.committed
