"""The keys that changed last, so that a client that was away for a moment need not be shown everything.

The order is that of the commits of this node. Marks say what the node had seen by then. So for a client that
has seen all of a mark, only what changed after it can be new.

Keys are kept in two generations. When the newer one is full, the older one is dropped as a whole, which costs
less than to drop one key for each that comes.
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Key

KEYS_MAX = 65_536
"""The keys of a full generation, so at least this many are known. Both take some 12 MB for usual keys."""
CHECKPOINT_INTERVAL = 256
"""Changes between two marks. A client that goes on is asked about this many more keys than it missed."""
CHECKPOINTS_MAX = 1_024
"""Few keys may change without end. Then old marks are thinned out, and old clients are asked about more."""


class RecentChanges:
    """The last changes of one node since its start.

    Its clocks are None while they lack writes whose effect the node holds.
    """

    def __init__(self, clock: NodeClock | None) -> None:
        self._newer: dict[Key, int] = {}
        """For each key the number of the first change of its last commit, in order."""
        self._older: dict[Key, int] = {}
        self._newer_from = 0
        """The number of the first change of the newer generation."""
        self._count = 0
        self._checkpoints: list[tuple[int, NodeClock]] = []
        """(number, clock): what came with this change or a later one, the node had not seen before."""
        self.record((), clock)

    def record(self, keys: Sequence[Key], previous_clock: NodeClock | None) -> None:
        """``keys`` changed in a commit. ``before`` is the clock of the node until then."""
        if len(self._newer) >= KEYS_MAX:
            self._checkpoints = [
                checkpoint for checkpoint in self._checkpoints if checkpoint[0] >= self._newer_from
            ]
            self._older, self._newer, self._newer_from = self._newer, {}, self._count
        checkpoints, newer, count = self._checkpoints, self._newer, self._count
        is_due = (
            not checkpoints
            or count - checkpoints[-1][0] >= CHECKPOINT_INTERVAL
            or checkpoints[-1][0] < self._newer_from
        )
        if previous_clock is not None and is_due:
            if len(checkpoints) >= CHECKPOINTS_MAX:
                del checkpoints[1 : CHECKPOINTS_MAX // 2 : 2]
            checkpoints.append((count, previous_clock))
        for key in keys:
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
            "the marks are not in order"
        )

    def since(self, clock: NodeClock) -> list[Key] | None:
        """All keys that may be news to somebody who has seen ``clock``; None if these are not known."""
        after = bisect_left(self._checkpoints, True, key=lambda checkpoint: not clock.includes(checkpoint[1]))
        if not after:
            return None
        first = self._checkpoints[after - 1][0]
        found: dict[Key, None] = {}
        for changes in (self._newer, self._older):
            for key, sequence in reversed(changes.items()):
                if sequence < first:
                    break
                found[key] = None
        return list(reversed(found))
