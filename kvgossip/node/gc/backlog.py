"""Tells whether garbage collection (GC) has work waiting, so that an idle cluster can skip its GC rounds.

In a round, the members agree on a *GC horizon*: a version vector of the writes that all of them have applied,
and the times up to which tombstones and expired counters, sets and maps may be removed.

The store indexes rows by *GC deadline*: a time, tagged with the kind of garbage (``model/gc/deadline.py``).
A question such as "is there a tombstone from the last minute?" thus reads at most one row of that index.
"""

from kvgossip.model.causality.hlc import Stamp, stamp_at, stamp_ms
from kvgossip.model.gc.deadline import (
    GC_DEADLINE_MAX,
    TOMBSTONE_BIT,
    shared_expiry_deadline,
    tombstone_deadline,
    tombstone_ms,
)
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.store.interface import Store

NEW_DOT_INTERVALS_MAX = 32
"""More new writers and restarts than this since the last GC horizon trigger a new round."""


class GcBacklog:
    def __init__(
        self, store: Store, group_commit: GroupCommit, horizon_state: GcHorizonState, *, expiry_grace_ms: int
    ) -> None:
        self._store = store
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._expiry_grace_ms = expiry_grace_ms

    def oldest_tombstone_ms(self) -> int | None:
        # Tombstones are tagged with the highest bit, so they fill the end of the index, oldest first.
        rows = self._store.scan_gc_deadlines(TOMBSTONE_BIT, GC_DEADLINE_MAX, rows_max=1)
        if not rows:
            return None
        deadline, _ = rows[0]
        return tombstone_ms(deadline)

    def needs_new_horizon(self, wall_ms: int) -> bool:
        """True if tombstones or expired counters, sets or maps await removal, and in two more cases.

        * This node is *behind*: it lacks some writes of the latest horizon. Usually anti-entropy delivers
          them before this node starts a round. If all nodes that had them are permanently gone, only a new
          horizon without those writes lets this node catch up.
        * Many nodes have joined or restarted. Clients hold version vectors, as tokens with which they resume
          a watch or read their own writes. A token is encoded as its difference from the horizon, so it grows
          with each new writer until there is a new horizon.
        """
        return (
            self._store.tombstone_count > 0
            or self._horizon_state.is_behind
            or self._has_collectable_expiry(0, wall_ms)
            or self._new_dot_interval_count() > NEW_DOT_INTERVALS_MAX
        )

    def has_garbage_since(self, stamp: Stamp, wall_ms: int) -> bool:
        """True if a tombstone was written, or expired data became collectable, since ``stamp``."""
        current = stamp_at(wall_ms)
        if stamp >= current:
            return False
        if self._store.scan_gc_deadlines(tombstone_deadline(stamp), tombstone_deadline(current), rows_max=1):
            return True
        return self._has_collectable_expiry(stamp_ms(stamp), wall_ms)

    def _new_dot_interval_count(self) -> int:
        """Return how many more intervals this node's version vector has than the horizon's.

        Both list each writer's write numbers (dots) as intervals, such as 1-40 and 1000-1007. A node begins a
        new interval when it first writes after a start, so the result approximates the joins and restarts.
        """
        local = self._group_commit.committed_clock.ranges.values()
        agreed = self._horizon_state.effective.seen.ranges.values()
        return sum(len(intervals) for intervals in local) - sum(len(intervals) for intervals in agreed)

    def _has_collectable_expiry(self, after_ms: int, wall_ms: int) -> bool:
        """Return True if the grace period of an expired counter, set or map ended between the two times.

        Expired data stays on disk for that period, which allows for clock skew. ``has_extended_types`` is
        False only if this node has never stored a counter, set or map.
        """
        if not self._group_commit.formats.has_extended_types:
            return False
        # A shared expiry is the TTL of a whole counter, set or map. These have their own index range.
        first = shared_expiry_deadline(max(after_ms - self._expiry_grace_ms, 0))
        last = shared_expiry_deadline(max(wall_ms - self._expiry_grace_ms, 0))
        return bool(self._store.scan_gc_deadlines(first, last, rows_max=1))
