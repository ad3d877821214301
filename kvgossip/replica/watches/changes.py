"""Which keys have changed and why, so that a watch can resume without a full scan.

Changes are numbered in this node's commit order, and periodic *checkpoints* record the node clock. If a
client's clock includes a checkpoint, only keys that changed after that checkpoint can be new to the client.

Keys are kept in two generations. When the newer one is full, the older one is dropped entirely, which is
cheaper than evicting one key per change.
"""

from bisect import bisect_left
from collections.abc import Sequence
from enum import IntEnum
from itertools import pairwise
from typing import NamedTuple

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.replica.writes.pending_batch import StagedRow

PENDING_KEYS_MAX = 10_000
"""How many changed keys may be queued for one client. Beyond that, it is resumed from its last token."""
KEYS_MAX = 65_536
"""The size of a generation, and so the minimum history. Both take about 12 MB for typical keys."""
CHECKPOINT_INTERVAL = 256
"""The changes between two checkpoints. A resuming watch examines up to this many extra keys."""
CHECKPOINTS_MAX = 1_024
"""The limit on checkpoints, which would otherwise pile up if a few hot keys never fill a generation.

At the limit, old checkpoints are thinned out, so resuming from an old token examines more keys.
"""


class ChangeReason(IntEnum):
    """Why a key is queued for delivery. If several reasons apply, the one listed first counts."""

    CHANGED = 1
    EXPIRED = 2
    """One of the key's values has expired."""
    MAYBE_CHANGED = 3
    """A resumed client may already have the current state, so the entry is checked against its token."""
    RENEWED = 4
    """A touch, which is delivered only to watches that ask for it."""


def visibly_changed_keys(rows: dict[Key, StagedRow]) -> list[Key]:
    """Return the keys of a commit whose change is visible to clients.

    Every change by a client or a peer is visible. The other rows come from garbage collection, which removes,
    reindexes or rewrites them. Of those, clients see only the rewrite of a multi-value key, because it
    removes an expired sibling.
    """
    return [
        key
        for key, row in rows.items()
        if row.is_local_write
        or row.source is not None  # a change from a peer
        or row.is_ttl_only  # a new TTL for the same value
        or (row.entry is not None and not row.is_deadline_only and kind_of(key) is Kind.MV)  # a rewrite by GC
    ]


class _Checkpoint(NamedTuple):
    """The sequence number of a change, and the node clock just before it."""

    sequence: int
    clock: NodeClock


class RecentChanges:
    """The most recent changes on this node since it started.

    Callers pass None instead of a node clock while that clock is being rebuilt and is still incomplete.
    """

    def __init__(self, clock: NodeClock | None) -> None:
        self._newer: dict[Key, int] = {}
        """Maps each key to the first sequence number of the commit that last changed it, oldest first."""
        self._older: dict[Key, int] = {}
        self._newer_from = 0
        """The sequence number at which the newer generation starts."""
        self._count = 0
        """The sequence number of the next change."""
        self._checkpoints: list[_Checkpoint] = []
        self.record((), clock)  # adds the first checkpoint

    def record(self, keys: Sequence[Key], previous_clock: NodeClock | None) -> None:
        """Record the keys that a commit changed, given the node clock before the commit."""
        if len(self._newer) >= KEYS_MAX:
            self._start_generation()
        checkpoints, newer, count = self._checkpoints, self._newer, self._count
        # Each generation starts with a checkpoint, so it is fully usable once its predecessor is dropped.
        is_due = (
            not checkpoints
            or count - checkpoints[-1].sequence >= CHECKPOINT_INTERVAL
            or checkpoints[-1].sequence < self._newer_from
        )
        if previous_clock is not None and is_due:
            self._add_checkpoint(previous_clock)
        for key in keys:
            # Reinsert the key, so that the dict stays ordered by sequence number.
            if key in newer:
                del newer[key]
            newer[key] = count
        self._count += len(keys)

    def check_invariants(self) -> None:
        sequences = [*self._older.values(), self._newer_from, *self._newer.values(), self._count]
        assert sequences == sorted(sequences), "the changes are not in order"
        assert len(self._checkpoints) <= CHECKPOINTS_MAX
        clocks = [clock for _, clock in self._checkpoints]
        assert all(later.includes(earlier) for earlier, later in pairwise(clocks)), (
            "the checkpoints are not in order"
        )

    def since(self, clock: NodeClock) -> list[Key] | None:
        """Return all keys that may have changed since ``clock``, or None if the history is too short."""
        # Checkpoint clocks only grow, so a binary search finds the first one that ``clock`` does not include.
        included_count = bisect_left(
            self._checkpoints, True, key=lambda checkpoint: not clock.includes(checkpoint.clock)
        )
        if included_count == 0:
            return None
        first = self._checkpoints[included_count - 1].sequence
        found: dict[Key, None] = {}
        for changes in (self._newer, self._older):
            for key, sequence in reversed(changes.items()):
                if sequence < first:
                    break
                found[key] = None
        return list(reversed(found))

    def _start_generation(self) -> None:
        """Drop the older generation, and the checkpoints whose later changes could no longer be listed."""
        self._checkpoints = [
            checkpoint for checkpoint in self._checkpoints if checkpoint.sequence >= self._newer_from
        ]
        self._older = self._newer
        self._newer = {}
        self._newer_from = self._count

    def _add_checkpoint(self, clock: NodeClock) -> None:
        if len(self._checkpoints) >= CHECKPOINTS_MAX:
            # Drop every second checkpoint of the older half, but keep the oldest.
            del self._checkpoints[1 : CHECKPOINTS_MAX // 2 : 2]
        self._checkpoints.append(_Checkpoint(self._count, clock))
