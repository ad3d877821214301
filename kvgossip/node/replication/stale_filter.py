"""Keeps deleted and expired data from returning when a peer sends an old copy of it.

Tombstones are garbage-collected once the *GC horizon*, the set of writes that all members have seen, covers
them. A delayed message or a peer that was away could then resurrect the data. Before a peer's entry is
merged, ``apply`` therefore takes out:

1. Writes that were deleted here (``deleted_write_filter.py``).
2. A value that has expired and was collected here.
3. The totals and the TTL of an earlier counter with the same key.
4. An element of a set or map that has expired.

The filter neither stores nor sends anything. Its caller, ``entry_stager.py``, stores the corrected entry, and
anti-entropy takes it to the peer. If this node fetched the entry, it pushes the correction back. If the peer
pushed it (a ``GiveOrigin``), the response can mark it ``ROW_REPLACED``, which asks the peer to fetch the row.
"""

from collections.abc import Callable

from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.gc.recreated_counter import revoke_outdated_expiry
from kvgossip.model.gc.resurrection import (
    ROW_REPLACED,
)
from kvgossip.model.ids import (
    Address,
    Key,
    Kind,
)
from kvgossip.node.gc.counter_resets import CounterResets
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.interface.effects import Now
from kvgossip.node.replication.deleted_write_filter import DeletedWriteFilter, read_local_entry
from kvgossip.node.replication.stale_collections import (
    without_expired_element,
)
from kvgossip.node.replication.stale_policy import StalePolicy, choose_policy
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.merge_job import GiveOrigin, MergeJob, Origin, RumorOrigin
from kvgossip.store.interface import RowSummary

_LAST_REGISTER_KIND = int(Kind.MV)
"""The first byte of a key is its kind. The kinds of set and map rows come after this one."""


class StaleFilter:
    """Checks incoming entries against the node clock and the GC horizon."""

    def __init__(
        self,
        group_commit: GroupCommit,
        horizon_state: GcHorizonState,
        resets: CounterResets,
        *,
        swept_until_ms: Callable[[int], int],
    ) -> None:
        """``swept_until_ms(wall_ms)`` returns the time up to which expired values may be tombstones by now.

        The TTL sweep, here or on a peer, makes those tombstones (``node/gc/expiry_sweeper.py``).
        """
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._resets = resets
        self.swept_until_ms = swept_until_ms
        self._peers_to_sync: list[Address] = []
        """The peers that sent writes which this node considers deleted and garbage-collected."""
        self._deletes = DeletedWriteFilter(group_commit, horizon_state, sync_with=self._request_sync)

    def may_be_stale(self, origin: Origin) -> bool:
        """Return True if even a plain LWW value from ``origin`` may have been deleted and collected.

        That is possible if the sender has not reached this node's horizon, or if that has advanced since the
        message arrived. Otherwise the caller can bypass this filter for such values. A gossiped value can
        always bypass it: the caller drops gossip of writes that it has seen, and so of all collected ones.
        """
        return not isinstance(origin, RumorOrigin) and (
            origin.is_sender_behind or origin.horizon_id != self._horizon_state.effective_id
        )

    def apply(
        self, job: MergeJob, index: int, key: Key, summary: RowSummary | None, remote: Entry, now: Now
    ) -> tuple[Entry | None, Entry | None]:
        """Filter ``remote``, the item ``index`` of the peer's message that ``job`` tracks.

        ``summary`` describes the local row, if there is one. Returns a plain tuple, since this runs per row:

        * The entry to merge. It is ``remote`` itself if nothing is stale, and None if nothing is left.
        * The local entry if step 3 has decoded it, so that the merge need not do so again, or else None.

        A verdict for the sender goes into ``job.stale_results``.

        Raises ``CorruptRowError`` or ``EncodingError``.
        """
        if isinstance(remote, CollectionExpiry):  # the TTL row of a set or map needs only step 1
            return self._deletes.without_canceled_ttls(job, index, key, summary, remote), None
        if summary is None and self._horizon_state.can_collect(remote):
            return None, None  # a tombstone that has nothing to delete here, and is already due for GC

        # 1. Deleted writes.
        policy = choose_policy(job.origin, remote, self._horizon_state.effective.id)
        filtered: Entry | None = remote
        if policy is not StalePolicy.ACCEPT:  # the peer may have missed a delete
            filtered = self._deletes.without_deleted_writes(job, index, key, summary, remote, policy)
        if filtered is None:
            return None, None

        # 2. An expired value.
        if summary is None:
            filtered = self._tombstone_if_expired(job, index, filtered, now)

        # 3. An earlier counter.
        local = None
        if isinstance(filtered, CounterEntry):
            local = read_local_entry(self._group_commit, key, summary)
            filtered = self._without_earlier_counter(job, index, key, local, filtered)

        # 4. An expired element.
        is_set_or_map = key[0] > _LAST_REGISTER_KIND
        if is_set_or_map:
            filtered = without_expired_element(
                self._group_commit, self._horizon_state.effective, key, filtered
            )
        return filtered, local

    @property
    def has_peers_to_sync(self) -> bool:
        return bool(self._peers_to_sync)

    def take_peers_to_sync(self) -> list[Address]:
        """Drain the peers that sent seemingly deleted writes. Anti-entropy decides which side is right."""
        taken, self._peers_to_sync = self._peers_to_sync, []
        return taken

    def check_invariants(self) -> None:
        assert not self._peers_to_sync, "anti-entropy with a stale sender was not requested"

    def _request_sync(self, peer: Address) -> None:
        self._peers_to_sync.append(peer)

    def _tombstone_if_expired(self, job: MergeJob, index: int, remote: Entry, now: Now) -> Entry:
        """Return a tombstone for an expired value whose row was collected here, or else ``remote``.

        This is called only if the key has no local row. The sender has not yet turned the value into a
        tombstone, usually because it restarted. If this node accepted the value as a repair, the two nodes
        would keep removing it and returning it to each other, so the sender gets the tombstone instead.
        That can happen even if both have the same horizon.

        A wrong wall clock alone cannot make this method drop a live value. ``can_collect`` requires the GC
        horizon to cover the write, which proves that this node once had the value and has since removed it.
        """
        tombstone = remote.after_expiry(self.swept_until_ms(now.wall_ms))
        if tombstone is remote or not self._horizon_state.can_collect(tombstone):
            return remote
        if isinstance(job.origin, GiveOrigin):
            job.stale_results[index] = ROW_REPLACED  # by the tombstone, which the caller is about to store
        return tombstone

    def _without_earlier_counter(
        self, job: MergeJob, index: int, key: Key, local: Entry | None, remote: CounterEntry
    ) -> CounterEntry:
        """Strip the totals and the expiry that belong to an earlier, collected counter at this key.

        Suppose that the sender counted to 5, missed a DELETE, and added 1. ``CounterResets`` remembers the
        deleted 5, and subtracts it from the sender's 6. The old counter's TTL is revoked if it would
        expire the new counter.
        """
        gc_horizon = self._horizon_state.effective
        without_old_totals = self._resets.apply(key, remote, local)
        corrected = revoke_outdated_expiry(local, without_old_totals, gc_horizon)
        if corrected is not remote and isinstance(job.origin, GiveOrigin) and job.origin.is_sender_behind:
            job.stale_results[index] = ROW_REPLACED
        return corrected
