"""Keeps deleted and expired data from returning when a peer sends an old copy of it.

Suppose that a client deletes ``x``. Once all members have seen the delete, they add it to the *GC horizon*,
the agreed set of writes whose tombstones may be garbage-collected. Later, a peer is restored from a backup
and sends the old ``x``. No tombstone is left to win the merge, so ``x`` would be back.

A horizon is *effective* on a node that has applied all its writes. The restored peer has not, so it is
*behind*. A delayed message from any peer can carry stale data too. Before a merge, ``apply`` takes out:

1. Writes that were deleted here, like ``x`` (``deleted_write_filter.py``).
2. A value that has expired and was collected here.
3. The totals and the TTL of an earlier counter with the same key.
4. An element of a set or map that has expired.

The caller, ``entry_stager.py``, stores the corrected entry. The peer must lose its stale copy too:

* If this node fetched the entry, anti-entropy pushes the correction back.
* If the peer pushed it (a ``GiveOrigin``), the response can carry a verdict such as ``ROW_REPLACED``, which
  means "fetch my row". Step 2 gives one to any peer, and steps 1 and 3 only to a peer that is behind. Step 4
  gives none. Without a verdict, the corrected row replicates like any other change.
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
"""The first byte of a key is its kind. Sets and maps come after this one.

So do idempotency records and history rows, which step 4 returns unchanged.
"""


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
        """``swept_until_ms(wall_ms)`` returns the latest expiry time of a value that may already be gone.

        A periodic *sweep* turns expired values into tombstones (``node/gc/expiry_sweeper.py``). A result of
        12:05 means that this node or a peer may have swept the values that expired by 12:05.
        """
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._resets = resets
        self.swept_until_ms = swept_until_ms
        self._peers_to_sync: list[Address] = []
        """The peers that sent writes which this node considers deleted and garbage-collected."""
        self._deletes = DeletedWriteFilter(group_commit, horizon_state, sync_with=self._request_sync)

    def may_be_stale(self, origin: Origin) -> bool:
        """Return False if the caller can skip step 1 for plain last-write-wins values from ``origin``.

        * Gossip can skip it. A collected write was once applied here, so the caller drops it as a duplicate.
        * Anti-entropy needs it if the sender is behind. It also does if this node has moved to a new horizon
          since the message arrived, because the sender may be behind the new one.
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
        if isinstance(remote, CollectionExpiry):
            # The TTL row of a set or map holds no values. All that can be stale is a TTL that was canceled.
            return self._deletes.without_canceled_ttls(job, index, key, summary, remote), None
        if summary is None and self._horizon_state.can_collect(remote):
            return None, None  # a tombstone that is due for GC, and deletes nothing here or on the sender

        # 1. Deleted writes. The policies other than ``ACCEPT`` differ in how the peer is corrected.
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

        For example, a value expired at 12:00. This node has swept it and collected the tombstone, so it has
        no row. The sender restarted and missed the sweep. An expiry is not a write, so that does not make the
        sender behind, and step 1 accepts its value as a repair. The two nodes would keep removing the value
        and returning it to each other.

        The tombstone is stored only so that the sender can receive it. It is already due for GC, which
        removes it again shortly afterward (``node/gc/pass_schedule.py``).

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
