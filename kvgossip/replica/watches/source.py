"""The parts of the node that all its watches read."""

from collections.abc import Callable
from dataclasses import dataclass

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.tokens.watch_token import Checkpoints
from kvgossip.replica.clocks.wall_clock import WallClock
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.watches.changes import RecentChanges
from kvgossip.replica.watches.expiry import ExpiryPoller
from kvgossip.replica.watches.expiry_hold import ExpiryHold
from kvgossip.replica.watches.shared_reads import SharedReads
from kvgossip.replica.writes.committed_rows import RowReader
from kvgossip.replica.writes.group_commit import GroupCommit

HORIZONS_KEPT = 8


class BaseClocks:
    """The node clocks that are needed to decode tokens: recent GC horizons, and saved checkpoints.

    To stay short, a token has only the ID of such a *base clock* and the difference from it, as in "base 12,
    plus A's writes 8 and 9".
    """

    def __init__(self, group_commit: GroupCommit, horizon_state: GcHorizonState) -> None:
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._recent_horizons: dict[int, NodeClock] = {}
        """By horizon ID, oldest first."""
        self.checkpoints = Checkpoints()

    def find(self, base_id: int) -> NodeClock | None:
        """Return the base clock with this ID, or None if it is unknown."""
        is_checkpoint = base_id < 0
        if is_checkpoint:
            return self.checkpoints.find(base_id, self._group_commit.committed_clock)
        self.remember_horizon()
        # Another node may have issued the token under a horizon that is known here but not yet in effect.
        latest = self._horizon_state.latest
        return latest.seen if latest.id == base_id else self._recent_horizons.get(base_id)

    def remember_horizon(self) -> None:
        """Keep the GC horizon now in effect, so that tokens based on it still decode after it advances."""
        effective = self._horizon_state.effective
        if effective.id not in self._recent_horizons:
            self._recent_horizons[effective.id] = effective.seen
            if len(self._recent_horizons) > HORIZONS_KEPT:
                oldest_id = next(iter(self._recent_horizons))
                del self._recent_horizons[oldest_id]


@dataclass(slots=True, kw_only=True)
class WatchSource:
    # Stored data.
    rows: RowReader
    shared_reads: SharedReads
    group_commit: GroupCommit
    """Supplies ``committed_clock``, the set of writes that ``rows`` reflects."""
    recent: RecentChanges
    may_reset: Callable[[], bool]
    """Returns True if a client may be told to discard its state and reload it from this node.

    While the node is still copying the cluster's data, the client would lose every key not yet copied.
    """

    # Time.
    clock: WallClock
    drift_ms_max: int
    """The skew between the wall clocks of two nodes that the cluster tolerates."""
    expiry_poller: ExpiryPoller
    expiry_hold: ExpiryHold

    # GC, which may remove a row before a disconnected client learns of its change.
    horizon_state: GcHorizonState
    swept_until_ms: Callable[[int], int]
    """Given the wall time, returns the latest expiry time of a value that GC may have removed."""

    # The progress of notifications. A token must not cover a change that no watch has heard of yet.
    has_unnotified_rows: bool = False
    """True while the rows of a large commit are readable, but only some have been passed to the watches."""
    expiries_notified_until_ms: int = 0
    """The watches have been notified of all expiries up to this time."""
