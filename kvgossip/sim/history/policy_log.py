"""Tracks which version-history policies each simulated node may have applied to a write.

A *policy* is a replicated row that enables history for a key prefix, with a retention period (``keep_ms``)
and a version limit. The checkers see only commits, but a node may accept a write two commits before the write
is durable. If the retention changed from a day to a minute within those commits, either may have applied.
"""

from collections import deque

from kvgossip.model.history.policy import decode_policy
from kvgossip.model.ids import Key, Kind
from kvgossip.sim.history.stored_records import policies_on
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle, DurableBatch
from kvgossip.sim.world.oracle.disk_view import DiskView

RECENT_COMMITS = 3
HISTORY_OFF = 0
"""The retention period of a key that has no history."""


class PolicySnapshot:
    """The policies on one disk at one time."""

    def __init__(self, disk: DiskView) -> None:
        self._keep_ms_by_prefix = {policy.prefix: policy.retention.keep_ms for policy in policies_on(disk)}

    def keep_ms(self, key: Key) -> int:
        """Return the retention period of the longest prefix that matches ``key``."""
        prefixes = [prefix for prefix in self._keep_ms_by_prefix if key.startswith(prefix)]
        return self._keep_ms_by_prefix[max(prefixes, key=len)] if prefixes else HISTORY_OFF


class PolicyLog:
    def __init__(self, oracle: DiskOracle) -> None:
        self.lowest_version_limit = 1 << 32
        """The lowest limit of any policy so far, on any node."""
        self.was_ever_disabled = False
        """True once any policy was switched off or removed."""
        self._oracle = oracle
        self._recent: dict[str, deque[PolicySnapshot]] = {}
        """The policies of each node, as of each of its recent commits."""

    def record_start(self, node: str) -> None:
        snapshot = PolicySnapshot(self._oracle.disks[node])
        self._recent[node] = deque([snapshot] * RECENT_COMMITS, maxlen=RECENT_COMMITS)

    def record_commit(self, durable: DurableBatch) -> list[PolicySnapshot]:
        """Record a commit, and return the policies that may have applied to its rows."""
        changed = [(row_key, row) for row_key, row in durable.history_rows if row_key[0] == Kind.POLICY]
        for row_key, row in changed:
            policy = None if row is None else decode_policy(row_key, row)
            if policy is None or policy.retention.keep_ms == HISTORY_OFF:
                self.was_ever_disabled = True
            else:
                self.lowest_version_limit = min(self.lowest_version_limit, policy.retention.versions_max)
        recent = self._recent.get(durable.node, deque())  # empty until the node has started
        current = recent[-1] if recent and not changed else PolicySnapshot(self._oracle.disks[durable.node])
        possible = [*recent, current]
        recent.append(current)
        return possible

    def is_certainly_enabled(self, node: str, key: Key) -> bool:
        """Return True if history was on for ``key`` in all recent commits of ``node``."""
        return all(snapshot.keep_ms(key) != HISTORY_OFF for snapshot in self._recent[node])
