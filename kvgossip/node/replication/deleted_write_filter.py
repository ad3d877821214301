"""Keeps a deleted value from returning after its tombstone has been garbage-collected.

A node remembers the ID (the *dot*) of every write that it has applied, and that record stands in for the
tombstones. Suppose that a peer missed the delete of ``x``, and sends the old value. This node has applied
that write but no longer stores it, so it infers the delete (``model/gc/deleted_writes.py``).

A peer that has reached this node's GC horizon has missed no such delete, so its entry repairs a lost row and
is accepted. Any other peer may have to drop its copy. ``stale_policy.py`` chooses one of three ways:

* This node fetched the entry (``PUSH_TOMBSTONES``). The filter returns new tombstones in its place. The
  caller stores them, and the running anti-entropy exchange pushes them to the peer.
* The peer pushed the entry (``REPORT_TO_SENDER``). The filter adds a verdict to the response:
  ``ROW_DELETED`` means "drop your row", and ``ROW_REPLACED`` means "fetch my corrected row".
* It is unclear whether the peer missed a delete or this node lost the row (``SKIP_AND_SYNC`` and
  ``REJECT_AND_SYNC``). The filter skips the entry, and requests a new exchange, which can tell.
"""

from collections.abc import Callable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.counter import CounterEntry, Register
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.gc.deleted_writes import find_deleted_dots
from kvgossip.model.gc.resurrection import (
    ROW_DELETED,
    ROW_REPLACED,
    with_tombstones,
    without_deleted,
)
from kvgossip.model.ids import (
    Address,
    Key,
)
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.replication.stale_collections import (
    find_canceled_ttls,
    revoke_ttls,
)
from kvgossip.node.replication.stale_policy import StalePolicy, choose_policy
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.merge_job import MergeJob
from kvgossip.store.interface import RowSummary


class DeletedWriteFilter:
    """Filters the entry ``remote``, which is item ``index`` of a peer's message.

    ``job`` tracks that message and its response. ``summary`` is None if the key has no local row.
    """

    def __init__(
        self, group_commit: GroupCommit, horizon_state: GcHorizonState, sync_with: Callable[[Address], None]
    ) -> None:
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._sync_with = sync_with

    def without_deleted_writes(
        self,
        job: MergeJob,
        index: int,
        key: Key,
        summary: RowSummary | None,
        remote: Register | CounterEntry,
        policy: StalePolicy,
    ) -> Entry | None:
        """Return ``remote`` without the writes that were deleted and collected here, or None to skip it.

        Depending on ``policy``, this also records a verdict in ``job`` or requests an exchange.
        """
        deleted = find_deleted_dots(
            read_local_entry(self._group_commit, key, summary),
            remote,
            has_seen=lambda dot: self._group_commit.has_applied((dot,)),
            # A counter's total of 6 may include 5 deleted increments. Gossip skips such a total, and leaves
            # it to anti-entropy to subtract them.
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

    def without_canceled_ttls(
        self, job: MergeJob, index: int, key: Key, summary: RowSummary | None, remote: CollectionExpiry
    ) -> Entry | None:
        """Return the TTL row of a set or map without the TTLs that were canceled here, or None to skip it.

        For example, the peer sends "expires at noon", but a client has canceled that TTL. ``revoke_ttls``
        writes a "never expires" over it, which acts as its tombstone. Omitting the TTL would not be enough,
        because the sender merges the corrected row into its own.

        The row holds the current TTL and a few earlier ones, any of which may have been canceled.
        """
        horizon = self._horizon_state.effective
        policy = choose_policy(job.origin, remote, horizon.id)
        canceled: frozenset[Dot] = frozenset()
        if policy is not StalePolicy.ACCEPT:  # the peer may have missed a delete
            local = read_local_entry(self._group_commit, key, summary)
            canceled = find_canceled_ttls(self._group_commit, horizon, key, local, remote)
        if not canceled:
            is_garbage = summary is None and horizon.can_collect(remote)
            return None if is_garbage else remote
        if policy is StalePolicy.PUSH_TOMBSTONES:
            return revoke_ttls(remote, canceled)
        if policy is StalePolicy.REPORT_TO_SENDER:
            is_current_ttl_canceled = remote.expiry.dot in canceled
            is_row_gone = summary is None and is_current_ttl_canceled
            job.stale_results[index] = ROW_DELETED if is_row_gone else ROW_REPLACED
            return None if is_row_gone else revoke_ttls(remote, canceled)
        self._request_sync(job, policy)
        return None

    def _request_sync(self, job: MergeJob, policy: StalePolicy) -> None:
        """Let a new exchange find out whether the sender missed a delete, or this node has lost the row."""
        self._sync_with(job.sender)
        if policy is StalePolicy.REJECT_AND_SYNC:
            job.rejected_count += 1  # tells the running exchange that its repair is incomplete


def read_local_entry(group_commit: GroupCommit, key: Key, summary: RowSummary | None) -> Entry | None:
    data = None if summary is None else group_commit.find(key)
    return None if data is None else decode_entry(key, data)
