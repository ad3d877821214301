"""Seed discovery: tracks whether a node's seeds may still lead it into another cluster.

A node settles in one of three ways:

* It joins a cluster that has data.
* It has data and members, and no seed is *silent*: each has responded, and was accepted into the same
  cluster. Waiting for all seeds lets the halves of a cluster that started during a network partition still
  merge.
* It has had data and members for ``SILENT_SEED_MS``, and has reached one of its seeds or is one itself. The
  others may never have existed. The time is wall time, and includes any downtime.

A node that has reached no seed keeps waiting, because it has yet to find the cluster that it was meant for. A
node restored from a backup counts as settled. ``merge_rule.py`` says what follows from these states.
"""

from enum import Enum

from kvgossip.model.ids import Address
from kvgossip.replica.membership.seed_list import SeedList
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import Store
from kvgossip.wire.messages import DiscoveryState

META_DISCOVERY = "search"
META_WAITING_SINCE = "search-since"
"""The wall time at which ``SILENT_SEED_MS`` began, or empty if it has not. Only unsettled nodes have it."""
SILENT_SEED_MS = 3_600_000


class DiscoveryRecord(Enum):
    NEW = b"new"
    """Not settled: a seed may still lead this node into another cluster."""
    STANDALONE = b"standalone"
    """Not settled, but with data that was stored with neither seeds nor members."""
    SETTLED = b"settled"
    RESTORED = b"parted"
    """The data directory was restored from a backup."""


class SeedDiscovery:
    def __init__(self, store: Store, group_commit: GroupCommit, table: MemberTable) -> None:
        self._group_commit = group_commit
        self._table = table
        self.seeds = SeedList(table)
        self.is_founder = False
        """True if this node has settled since it started, and had data before that."""
        self._responded: set[Address] = set()
        """The addresses at which members have responded since startup."""
        since = store.get_meta(META_WAITING_SINCE)
        self._waiting_since_ms = int.from_bytes(since, "big", signed=True) if since else None
        self._has_untimed_wait = since is None and bool(table.peers) and self.has_ever_had_data
        """True if the node was already waiting under a release that did not record since when."""
        stored = store.get_meta(META_DISCOVERY)
        if stored in [record.value for record in DiscoveryRecord]:
            self._record = DiscoveryRecord(stored)
        else:  # the directory is new, or from a release that wrote no record
            self._record = DiscoveryRecord.SETTLED if table.peers else DiscoveryRecord.NEW
        self.stage()

    # -- queries

    @property
    def has_ever_had_data(self) -> bool:
        """True if this node has ever stored a write, even if it is empty now."""
        return bool(self._group_commit.committed_clock.ranges)

    @property
    def is_settled(self) -> bool:
        return self._record not in (DiscoveryRecord.NEW, DiscoveryRecord.STANDALONE)

    @property
    def is_standalone(self) -> bool:
        return self._record is DiscoveryRecord.STANDALONE

    @property
    def is_restored(self) -> bool:
        return self._record is DiscoveryRecord.RESTORED

    @property
    def state(self) -> DiscoveryState:
        if self.is_settled:
            return DiscoveryState.SETTLED
        return DiscoveryState.LOOKING if self.seeds.silent(self._responded) else DiscoveryState.ALONE

    # -- inputs

    def mark_standalone_if_alone(self) -> None:
        """Call this at startup if the stored data was not written during a search for the seeds."""
        has_had_members = bool(self._table.peers) or self._waiting_since_ms is not None
        if not self.is_settled and not has_had_members:
            self._record = DiscoveryRecord.STANDALONE
            self.stage()

    def record_member(self, address: Address) -> None:
        """Record that a member of this cluster has responded at ``address``."""
        if not self.is_settled:
            self._responded.add(address)

    def settle_if_done(self, *, cluster_created_ms: int, wall_ms: int) -> None:
        """Settle if this node has data and members, and no longer waits for a seed."""
        if self.is_settled or not self.has_ever_had_data or not self._table.peers:
            return
        if self._waiting_since_ms is None:
            if self._has_untimed_wait and self.seeds.names_a_member():
                self._start_wait(min(cluster_created_ms, wall_ms))
            elif self.seeds.has_reached(self._responded):
                self._start_wait(wall_ms)
        elif wall_ms < self._waiting_since_ms - SILENT_SEED_MS:  # the clock was far ahead
            self._start_wait(wall_ms)
        since_ms = self._waiting_since_ms
        has_timed_out = since_ms is not None and wall_ms >= since_ms + SILENT_SEED_MS
        if has_timed_out or not self.seeds.silent(self._responded):
            self.settle()

    def settle(self) -> None:
        """Commit this node to its current cluster, which has data."""
        if not self.is_settled:
            self._record = DiscoveryRecord.SETTLED
            self.is_founder = self.has_ever_had_data
            self._responded.clear()
            self._group_commit.stage_meta(META_WAITING_SINCE, None)
            self.stage()

    def stage(self) -> None:
        self._group_commit.stage_meta(META_DISCOVERY, self._record.value)
        if self.is_settled:
            return
        if self._waiting_since_ms is not None:
            since = self._waiting_since_ms.to_bytes(8, "big", signed=True)
            self._group_commit.stage_meta(META_WAITING_SINCE, since)
        elif not self._has_untimed_wait:
            self._group_commit.stage_meta(META_WAITING_SINCE, b"")

    def check_invariants(self) -> None:
        assert not (self.is_settled and self._responded), "a settled node still tracks seed responses"
        self.seeds.check_invariants()

    def _start_wait(self, since_ms: int) -> None:
        self._waiting_since_ms = since_ms
        self.stage()
