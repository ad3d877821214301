"""The parts of the node that all its watches read. ``registry.py`` creates and updates this record.

A watch streams the changes of a key or of key prefixes to a client. The client also receives resume tokens,
which record the writes and expiries that it has seen.
"""

from collections.abc import Callable
from dataclasses import dataclass

from kvgossip.node.clocks.wall_clock import WallClock
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.watches.expiry_index import ExpiryIndex
from kvgossip.node.watches.expiry_poller import ExpiryPoller
from kvgossip.node.watches.recent_changes import RecentChanges
from kvgossip.node.write_path.committed_rows import RowReader
from kvgossip.node.write_path.group_commit import GroupCommit


@dataclass(slots=True, kw_only=True)
class WatchSource:
    # Stored data.
    rows: RowReader
    group_commit: GroupCommit
    """Supplies ``committed_clock``, the set of writes that ``rows`` reflects."""
    recent: RecentChanges
    """The keys that were written most recently, which can spare a resuming watch a full scan."""
    may_reset: Callable[[], bool]
    """Returns True if a client may be told to discard its state and reload it from this node.

    While the node is still copying the cluster's data, the client would lose every key not yet copied.
    """

    # Time. An expiry writes nothing, so it must be found by its time.
    clock: WallClock
    drift_ms_max: int
    """The skew between the wall clocks of two nodes that the cluster tolerates."""
    expiry_index: ExpiryIndex
    """Finds the keys that expired while a client was disconnected."""
    expiry_poller: ExpiryPoller
    """Notifies the connected watches when a value expires."""

    # Garbage collection (GC), which may remove a row before a disconnected client learns of its change.
    horizon_state: GcHorizonState
    """Supplies the GC horizon: the writes that all nodes have seen, whose tombstones may be gone."""
    swept_until_ms: Callable[[int], int]
    """Given the wall time, returns the latest expiry time of a value that GC may have removed."""

    # The progress of notifications. A token must not cover a change that no watch has heard of yet.
    has_unnotified_rows: bool = False
    """True while the rows of a large commit are readable, but only some have been passed to the watches."""
    expiries_notified_until_ms: int = 0
    """The watches have been notified of all expiries up to this time."""
