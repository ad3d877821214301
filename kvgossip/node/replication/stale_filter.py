"""Removes data from a peer's entry that this node has already deleted and garbage-collected.

Tombstones are collected once the GC horizon, the set of writes that all members have seen, covers them. A
delayed message or a peer that was away could then resurrect the data. The node clock stands in for the
tombstones: if it has a value's dot but the key has no row, this node must have had the value and deleted it
(``model/gc/resurrection.py``).

The sender must drop its copy too. How it finds out depends on how the entry came:

* ``RumorOrigin`` (gossip): this node requests an anti-entropy exchange with it.
* ``FetchOrigin`` (an exchange that this node initiated): this node pushes tombstones back.
* ``GiveOrigin`` (an exchange that the sender initiated): the response lists ``job.stale_results``.

A ``MergeJob`` is one batch of incoming entries. For an exchange, its origin records this node's horizon when
the batch arrived (``horizon_id``), and whether the sender lacked writes that the horizon covers
(``is_behind``). The *effective* horizon is the one that this node is using now.
"""

from collections.abc import Callable
from enum import Enum, auto

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.gc.recreated_counter import revoke_outdated_expiry
from kvgossip.model.gc.resurrection import (
    ROW_DELETED,
    ROW_REPLACED,
    find_deleted_dots,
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
from kvgossip.node.replication.stale_collections import may_have_taken_effect, without_expired_element
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.merge_job import FetchOrigin, GiveOrigin, MergeJob, Origin, RumorOrigin
from kvgossip.store.interface import RowSummary

_LAST_REGISTER_KIND = int(Kind.MV)
"""The first byte of a key is its kind. The kinds of set and map rows come after this one."""


class _Risk(Enum):
    """Why an incoming entry may contain a write that was deleted and collected here."""

    NONE = auto()
    MULTI_WRITE_RUMOR = auto()
    """The rumor combines several writes, so a new write may bring a deleted one with it."""
    HORIZON_ADVANCED = auto()
    """This node's horizon has advanced since the batch arrived, as it can while a large entry is fetched."""
    SENDER_BEHIND = auto()
    """The peer of an anti-entropy exchange lacks some writes in this node's horizon, possibly deletes."""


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

        That is possible if the sender is behind, or if this node has adopted a new GC horizon since the
        message arrived. Otherwise the caller can bypass this filter for such values. A gossiped value can
        always bypass it: the value is a single write, and the caller has already dropped it if its dot is
        known.
        """
        return not isinstance(origin, RumorOrigin) and (
            origin.is_behind or origin.horizon_id != self._horizon_state.effective_id
        )

    def apply(
        self, job: MergeJob, index: int, key: Key, summary: RowSummary | None, remote: Entry, now: Now
    ) -> tuple[Entry | None, Entry | None]:
        """Filter the item ``index`` of ``job``, and return ``(filtered, local)``.

        ``summary`` describes the local row, if there is one. ``filtered`` is ``remote`` itself if nothing is
        stale, and None if nothing is left to merge. ``local`` is the decoded local entry if the filter read
        it for a counter, so that the merge can reuse it. Raises ``CorruptRowError`` or ``EncodingError``.
        """
        filtered = self._without_resurrected(job, index, key, summary, remote)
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
            # An element must not return if its whole set or map has expired.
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

    def _without_resurrected(
        self, job: MergeJob, index: int, key: Key, summary: RowSummary | None, remote: Entry
    ) -> Entry | None:
        """Return ``remote`` without the writes that were deleted and collected here, or None to skip it."""
        origin = job.origin
        # Do not store a tombstone that has nothing to delete here and is already due for GC. The TTL row of
        # a set or map is still examined below, because the sender may have to be told to drop it.
        is_needless_tombstone = summary is None and self._horizon_state.can_collect(remote)
        if is_needless_tombstone and not isinstance(remote, CollectionExpiry):
            return None

        risk = self._risk_of(origin, remote)
        deleted = None if risk is _Risk.NONE else self._find_deleted(key, summary, remote, origin)
        if not deleted:
            return None if is_needless_tombstone else remote

        if risk in (_Risk.MULTI_WRITE_RUMOR, _Risk.HORIZON_ADVANCED):
            # Either the sender is behind the GC horizon, or this node has lost the row. Skip the entry and
            # request an anti-entropy exchange with the sender, which can tell the two apart.
            self._peers_to_sync.append(job.sender)
            if risk is _Risk.HORIZON_ADVANCED:
                job.rejected_count += 1  # tells the running exchange that its repair is incomplete
            return None
        # The sender is known to be behind, so the writes really were deleted.
        if isinstance(origin, FetchOrigin):
            # This node initiated the exchange, so it recreates the tombstones and pushes them back.
            return with_tombstones(remote, deleted)
        return self._report_deleted(job, index, remote, deleted, has_local_row=summary is not None)

    def _risk_of(self, origin: Origin, remote: Entry) -> _Risk:
        if isinstance(origin, RumorOrigin):
            # A *touch* is a later write that changed only the TTL. It can be new while the value is deleted.
            is_single_write = isinstance(remote, LwwRegister) and remote.touch is None
            return _Risk.NONE if is_single_write else _Risk.MULTI_WRITE_RUMOR
        if origin.horizon_id != self._horizon_state.effective_id:
            return _Risk.HORIZON_ADVANCED
        return _Risk.SENDER_BEHIND if origin.is_behind else _Risk.NONE

    def _find_deleted(
        self, key: Key, summary: RowSummary | None, remote: Entry, origin: Origin
    ) -> frozenset[Dot]:
        """Return the dots in ``remote`` that this node has deleted and garbage-collected."""
        local = self._read_local(key, summary)
        # Suppose that a counter sums one writer's increments 1 to 6, of which 1 to 5 were collected here. In
        # a rumor, the whole sum is reported as deleted. Anti-entropy then delivers the sum again, and
        # ``_without_earlier_counter`` subtracts the first five increments.
        is_rumor = isinstance(origin, RumorOrigin)
        deleted = find_deleted_dots(
            local, remote, lambda dot: self._group_commit.has_applied((dot,)), is_rumor=is_rumor
        )
        if deleted and isinstance(remote, CollectionExpiry):
            # The row holds the current TTL of a set or map and earlier ones (``parts``), each with a dot. A
            # TTL that is gone here was either canceled or ran out. Report only the canceled ones, because the
            # sender needs the others to expire any elements that never reached another node.
            gc_horizon = self._horizon_state.effective
            outdated = [part for part in remote.expiry.split_by_period() if part.dot in deleted]
            return frozenset(
                part.dot
                for part in outdated
                if not may_have_taken_effect(self._group_commit, gc_horizon, key, part)
            )
        return deleted

    def _report_deleted(
        self, job: MergeJob, index: int, remote: Entry, deleted: frozenset[Dot], *, has_local_row: bool
    ) -> Entry | None:
        """Return what is left of an entry that the initiator of an exchange pushed here (``GiveOrigin``).

        The response gives the sender a verdict on the entry. ``ROW_DELETED`` says that nothing is left of the
        row, and ``ROW_REPLACED`` that this node has a different entry to take its place.
        """
        surviving = without_deleted(remote, deleted)
        # The sender's outdated TTL would win a merge with the local row, so it needs a tombstone.
        if has_local_row and isinstance(remote, CollectionExpiry):
            surviving = with_tombstones(remote, deleted)
        has_replacement = has_local_row or surviving is not None
        job.stale_results[index] = ROW_REPLACED if has_replacement else ROW_DELETED
        return surviving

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
        deleted 5, and subtracts it from the sender's 6. The old counter's TTL is overridden (*revoked*) if it
        would expire the new counter.
        """
        gc_horizon = self._horizon_state.effective
        without_old_totals = self._resets.apply(key, remote, local)
        corrected = revoke_outdated_expiry(local, without_old_totals, gc_horizon)
        if corrected is not remote and isinstance(job.origin, GiveOrigin) and job.origin.is_behind:
            job.stale_results[index] = ROW_REPLACED
        return corrected

    def _read_local(self, key: Key, summary: RowSummary | None) -> Entry | None:
        data = None if summary is None else self._group_commit.find(key)
        return None if data is None else decode_entry(key, data)
