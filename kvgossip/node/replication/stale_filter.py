"""Removes data from a peer's entry that this node has already deleted and garbage-collected.

Tombstones are collected once the *GC horizon*, the set of writes that all members have seen, covers them. A
delayed message or a peer that was away could then resurrect the data. Before a merge, ``apply`` takes out:

1. Deleted writes: those that this node has applied, but no longer stores.
2. A value that has expired and was collected here.
3. The totals and the TTL of an earlier counter with the same key.
4. An element of a set or map that has expired.

The sender must drop its copy too. The ``StalePolicy`` for that depends on how the entry came::

    from a peer that has not reached this node's horizon
        this node fetched it            PUSH_TOMBSTONES    recreate the tombstones, and send them back
        the peer pushed it (a Give)     REPORT_TO_SENDER   respond with ROW_DELETED or ROW_REPLACED
    from a peer that has reached it     ACCEPT             no delete was missed, so this repairs a lost row
    unknown, as with gossip             *_AND_SYNC         skip the entry, and let anti-entropy decide

``ROW_DELETED`` means "drop your row", and ``ROW_REPLACED`` means "fetch mine instead". The ``MergeJob`` of
the message collects those verdicts.
"""

from collections.abc import Callable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.counter import CounterEntry, Register
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.gc.deleted_writes import find_deleted_dots
from kvgossip.model.gc.recreated_counter import revoke_outdated_expiry
from kvgossip.model.gc.resurrection import (
    ROW_DELETED,
    ROW_REPLACED,
    with_tombstones,
    without_deleted,
)
from kvgossip.model.ids import (
    Address,
    Key,
    Kind,
)
from kvgossip.node.gc.counter_resets import CounterResets
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.interface.effects import Now
from kvgossip.node.replication.stale_collections import (
    find_canceled_ttls,
    revoke_ttls,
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

        The TTL sweep, here or on a peer, makes those tombstones (``node/gc/tombstone_collector.py``).
        """
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._resets = resets
        self.swept_until_ms = swept_until_ms
        self._peers_to_sync: list[Address] = []
        """The peers that sent writes which this node considers deleted and garbage-collected."""

    def may_be_stale(self, origin: Origin) -> bool:
        """Return True if even a plain LWW value from ``origin`` may have been deleted and collected.

        That is possible if the sender has not reached this node's horizon, or if that has advanced since the
        message arrived. Otherwise the caller can bypass this filter for such values. A gossiped value can
        always bypass it: the value is a single write, and the caller has already dropped it if its dot is
        known.
        """
        return not isinstance(origin, RumorOrigin) and (
            origin.is_sender_behind or origin.horizon_id != self._horizon_state.effective_id
        )

    def apply(
        self, job: MergeJob, index: int, key: Key, summary: RowSummary | None, remote: Entry, now: Now
    ) -> tuple[Entry | None, Entry | None]:
        """Filter the item ``index`` of ``job``, and return ``(filtered, local)``.

        ``summary`` describes the local row, if there is one. ``filtered`` is ``remote`` itself if nothing is
        stale, and None if nothing is left to merge. ``local`` is the decoded local entry if the filter read
        it for a counter, so that the merge can reuse it. Raises ``CorruptRowError`` or ``EncodingError``.
        """
        if isinstance(remote, CollectionExpiry):
            return self._without_canceled_ttls(job, index, key, summary, remote), None
        if summary is None and self._horizon_state.can_collect(remote):
            return None, None  # a tombstone that has nothing to delete here, and is already due for GC

        policy = choose_policy(job.origin, remote, self._horizon_state.effective.id)
        filtered: Entry | None = remote
        if policy is not StalePolicy.ACCEPT:
            filtered = self._without_deleted_writes(job, index, key, summary, remote, policy)
        if filtered is None:
            return None, None
        if summary is None:
            filtered = self._tombstone_if_expired(job, index, filtered, now)
        local = None
        if isinstance(filtered, CounterEntry):
            local = self._read_local(key, summary)
            filtered = self._without_earlier_counter(job, index, key, local, filtered)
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

    def _without_deleted_writes(
        self,
        job: MergeJob,
        index: int,
        key: Key,
        summary: RowSummary | None,
        remote: Register | CounterEntry,
        policy: StalePolicy,
    ) -> Entry | None:
        """Return ``remote`` without the writes that were deleted and collected here, or None to skip it."""
        deleted = find_deleted_dots(
            self._read_local(key, summary),
            remote,
            has_seen=lambda dot: self._group_commit.has_applied((dot,)),
            # Gossip leaves a partly deleted counter total to anti-entropy, which corrects it in step 3.
            include_partly_deleted=policy is StalePolicy.SKIP_AND_SYNC,
        )
        if not deleted:
            return remote
        if policy is StalePolicy.PUSH_TOMBSTONES:
            return with_tombstones(remote, deleted)
        if policy is StalePolicy.REPORT_TO_SENDER:
            surviving = without_deleted(remote, deleted)
            is_row_gone = summary is None and surviving is None
            job.stale_results[index] = ROW_DELETED if is_row_gone else ROW_REPLACED
            return surviving
        self._request_sync(job, policy)
        return None

    def _without_canceled_ttls(
        self, job: MergeJob, index: int, key: Key, summary: RowSummary | None, remote: CollectionExpiry
    ) -> Entry | None:
        """Do step 1 for the row with the TTL of a set or map. The other steps do not apply to that row.

        For example, the peer sends "expires at noon", but a client has removed that TTL. *Revoking* it writes
        a "never expires" over it, which acts as its tombstone.
        """
        horizon = self._horizon_state.effective
        policy = choose_policy(job.origin, remote, horizon.id)
        canceled: frozenset[Dot] = frozenset()
        if policy is not StalePolicy.ACCEPT:
            local = self._read_local(key, summary)
            canceled = find_canceled_ttls(self._group_commit, horizon, key, local, remote)
        if not canceled:
            is_garbage = summary is None and horizon.can_collect(remote)
            return None if is_garbage else remote
        if policy is StalePolicy.PUSH_TOMBSTONES:
            return revoke_ttls(remote, canceled)
        if policy is StalePolicy.REPORT_TO_SENDER:
            is_row_gone = summary is None and remote.expiry.dot in canceled
            job.stale_results[index] = ROW_DELETED if is_row_gone else ROW_REPLACED
            # The sender merges a replacement into its own row, so only a revocation removes the TTL there.
            return None if is_row_gone else revoke_ttls(remote, canceled)
        self._request_sync(job, policy)
        return None

    def _request_sync(self, job: MergeJob, policy: StalePolicy) -> None:
        """Let a new exchange find out whether the sender missed a delete, or this node has lost the row."""
        self._peers_to_sync.append(job.sender)
        if policy is StalePolicy.REJECT_AND_SYNC:
            job.rejected_count += 1  # tells the running exchange that its repair is incomplete

    def _tombstone_if_expired(self, job: MergeJob, index: int, remote: Entry, now: Now) -> Entry:
        """Return a tombstone for an expired value whose row was collected here, or else ``remote``.

        This is called only if the key has no local row. The sender has not yet turned the value into a
        tombstone, usually because it restarted. If this node accepted the value as a repair, the two nodes
        would keep removing it and returning it to each other, so the sender gets the tombstone instead.

        A wrong wall clock alone cannot make this method drop a live value. ``can_collect`` requires the GC
        horizon to cover the write, which proves that this node once had the value and has since removed it.
        """
        tombstone = remote.after_expiry(self.swept_until_ms(now.wall_ms))
        if tombstone is remote or not self._horizon_state.can_collect(tombstone):
            return remote
        if isinstance(job.origin, GiveOrigin):
            job.stale_results[index] = ROW_REPLACED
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

    def _read_local(self, key: Key, summary: RowSummary | None) -> Entry | None:
        data = None if summary is None else self._group_commit.find(key)
        return None if data is None else decode_entry(key, data)
