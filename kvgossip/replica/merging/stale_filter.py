"""Keeps deleted and expired data from returning when a peer sends an old copy of it.

Suppose that a client deletes ``x``, and its tombstone is collected. Later, a peer is restored from a backup
and sends the old ``x``. A delayed message from any peer can carry stale data too. Before a merge,
``StaleFilter.apply`` takes out:

1. Writes that were deleted here, like ``x``.
2. A value that has expired and was collected here.
3. The totals and the TTL of an earlier counter with the same key.
4. An element of a set or map that has expired.

For step 1, the node clock stands in for the tombstones (``model/gc/resurrection.py``). A write that this node
has applied but no longer stores was either deleted and collected, or its row was lost. A peer that covers
this node's latest GC horizon has applied all collected deletes, so its write is a repair. A peer that is
behind may have missed one, so its write counts as deleted. Only anti-entropy reveals which is the case.

The caller stores the corrected entry. The peer must lose its stale copy too:

* If this node fetched the entry, anti-entropy pushes the correction back.
* If the peer pushed it (a ``GiveOrigin``), the response can carry a verdict: ``ROW_DELETED`` means "drop your
  row", and ``ROW_REPLACED`` and ``ROW_OUTDATED`` "fetch my row". Step 2 gives one to any peer, steps 1 and 3
  only to a peer that is behind, and step 4 none. Otherwise the corrected row replicates like any change.
"""

from collections.abc import Callable, Iterable
from enum import Enum, auto

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp, timestamp_at
from kvgossip.model.crdt.counter import CounterEntry, Register
from kvgossip.model.crdt.entry import Entry, merge_entries
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.gc.outdated_expiry import (
    is_outdated,
    revocation_of,
    revoke_outdated_expiry,
    split_by_period,
)
from kvgossip.model.gc.resurrection import (
    ROW_DELETED,
    ROW_OUTDATED,
    ROW_REPLACED,
    counter_or_empty,
    find_deleted_dots,
    find_replaced_dots,
    with_tombstones,
    without_deleted,
)
from kvgossip.model.ids import Address, Key, Kind, collection_of, element_bounds, is_element
from kvgossip.replica.component import Component
from kvgossip.replica.gc.counter_resets import CounterResets
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.writes.datatypes.key_state import find_collection_expiry
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.pending_batch import (
    ExchangeOrigin,
    FetchOrigin,
    GiveOrigin,
    MergeJob,
    Origin,
    RowOrigin,
    RumorOrigin,
)
from kvgossip.store.interface import RowSummary

SCANNED_ELEMENTS_MAX = 1_000
"""Limits the search for evidence, during which the node serves no clients."""


_LAST_REGISTER_KIND = int(Kind.MV)
"""Sets and maps come after this kind. So do idempotency records and history rows, which step 4 ignores."""


class StalePolicy(Enum):
    """What happens to an entry that contains a seemingly deleted write."""

    ACCEPT = auto()
    """Merge it. There is no need to look for such writes."""
    SKIP_AND_SYNC = auto()
    """Skip it, and request an anti-entropy exchange with the sender, which will decide."""
    REJECT_AND_SYNC = auto()
    """The same, and also mark the running exchange as incomplete."""
    PUSH_TOMBSTONES = auto()
    """Recreate the tombstones, and push them to the sender."""
    REPORT_TO_SENDER = auto()
    """Merge only the rest of the entry, and tell the sender in the response to drop the write."""


def _choose_policy(origin: Origin, remote: Entry, current_horizon_id: int) -> StalePolicy:
    """Choose by the message in which ``remote`` came: gossip, a row poll, or anti-entropy."""
    if isinstance(origin, RumorOrigin):
        # Duplicate gossip has already been dropped, so some write in this entry is new. If there are several,
        # such as a value and a later change of its TTL (a touch), the new one may bring a deleted one along.
        is_single_write = isinstance(remote, LwwRegister) and remote.touch is None
        return StalePolicy.ACCEPT if is_single_write else StalePolicy.SKIP_AND_SYNC
    if isinstance(origin, RowOrigin):
        return StalePolicy.SKIP_AND_SYNC
    if origin.horizon_id != current_horizon_id:
        # The horizon has advanced since the message arrived, as it can while a large entry is fetched. The
        # sender may or may not be behind the new one.
        return StalePolicy.REJECT_AND_SYNC
    if not origin.is_sender_behind:
        return StalePolicy.ACCEPT
    return StalePolicy.PUSH_TOMBSTONES if isinstance(origin, FetchOrigin) else StalePolicy.REPORT_TO_SENDER


class StaleFilter(Component):
    def __init__(
        self,
        group_commit: GroupCommit,
        horizon_state: GcHorizonState,
        resets: CounterResets,
        *,
        swept_until_ms: Callable[[int], int],
        request_exchange: Callable[[Address, int], None],
    ) -> None:
        """``swept_until_ms(wall_ms)`` returns the latest expiry time of a value that may already be gone."""
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._resets = resets
        self.swept_until_ms = swept_until_ms
        self._request_exchange = request_exchange
        self._peers_to_sync: list[Address] = []

    def may_be_stale(self, origin: Origin) -> bool:
        """Return False if the caller can skip step 1 for plain last-write-wins values from ``origin``.

        * Gossip can skip it. A collected write was once applied here, so the caller drops it as a duplicate.
        * Anti-entropy needs it if the sender is behind. It also does if this node has moved to a new horizon
          since the message arrived, because the sender may be behind the new one.
        * A row poll always needs it.
        """
        if isinstance(origin, RowOrigin):
            return True
        return not isinstance(origin, RumorOrigin) and (
            origin.is_sender_behind or origin.horizon_id != self._horizon_state.latest.id
        )

    def has_unchecked_write(self, origin: Origin, entries: Iterable[Entry]) -> bool:
        """Return True if this node is behind, and ``entries`` bring a write that others may have deleted.

        Step 1 cannot recognize a write that is new here. Only a sender that has caught up vouches for it.
        """
        state = self._horizon_state
        if not state.is_behind or (isinstance(origin, ExchangeOrigin) and not self.may_be_stale(origin)):
            return False
        dots = [dot for entry in entries if not entry.is_tombstone for dot in entry.dots()]
        return any(map(state.latest.seen.covers, self._group_commit.missing_dots(dots)))

    def record_unchecked_rows(self) -> None:
        """Call this once the entries for which ``has_unchecked_write`` holds have changed a row."""
        self._horizon_state.record_unchecked_rows()

    def apply(
        self, job: MergeJob, index: int, key: Key, summary: RowSummary | None, remote: Entry, now: Now
    ) -> tuple[Entry | None, Entry | None]:
        """Filter ``remote``, the item ``index`` of the peer's message that ``job`` tracks.

        ``summary`` describes the local row, if there is one. Returns a plain tuple, since this runs per row:

        * The entry to merge. It is ``remote`` itself if nothing is stale, and None if nothing is left.
        * The local entry if it has been read, so that the merge need not read it again, or else None.

        A verdict for the sender goes into ``job.stale_results``. Raises ``CorruptRowError`` or
        ``EncodingError``.
        """
        if isinstance(remote, CollectionExpiry):
            # The TTL row of a set or map holds no values. All that can be stale is a TTL that was canceled.
            return self._without_canceled_ttls(job, index, key, summary, remote), None
        local = None
        if self._horizon_state.can_collect(remote):
            if summary is None:
                return None, None  # a tombstone that is due for GC, and deletes nothing here or on the sender
            local = self._read_local(key, summary)
            if _would_delete_newer_write(local, remote, self._horizon_state.effective):
                return None, None

        # 1. Deleted writes. The policies other than ``ACCEPT`` differ in how the peer is corrected.
        policy = _choose_policy(job.origin, remote, self._horizon_state.latest.id)
        filtered: Entry | None = remote
        if policy is not StalePolicy.ACCEPT:  # the peer may have missed a delete
            local = local or self._read_local(key, summary)
            filtered = self._without_deleted_writes(job, index, summary, local, remote, policy)
        if filtered is None:
            return None, None

        # 2. An expired value.
        if summary is None:
            filtered = self._tombstone_if_expired(job, index, filtered, now)

        # 3. An earlier counter.
        if isinstance(filtered, CounterEntry):
            local = local or self._read_local(key, summary)
            filtered = self._without_earlier_counter(job, index, key, local, filtered)

        # 4. An expired element.
        is_set_or_map = key[0] > _LAST_REGISTER_KIND
        if is_set_or_map:
            filtered = _without_expired_element(
                self._group_commit, self._horizon_state.effective, key, filtered
            )
        return filtered, local

    def has_work(self) -> bool:
        return bool(self._peers_to_sync)

    def react(self, now: Now) -> None:
        """Sync with the peers that sent seemingly deleted writes, which decides which side is right."""
        peers, self._peers_to_sync = self._peers_to_sync, []
        for peer in peers:
            self._request_exchange(peer, now.monotonic_ms)

    def check_invariants(self) -> None:
        assert not self._peers_to_sync, "anti-entropy with a stale sender was not requested"

    def _without_deleted_writes(
        self,
        job: MergeJob,
        index: int,
        summary: RowSummary | None,
        local: Entry | None,
        remote: Register | CounterEntry,
        policy: StalePolicy,
    ) -> Entry | None:
        """Return ``remote`` without the writes that were deleted and collected here, or None to skip it.

        Depending on ``policy``, this also records a verdict in ``job`` or requests an exchange.
        """
        deleted = find_deleted_dots(
            local,
            remote,
            has_seen=lambda dot: self._group_commit.has_applied((dot,)),
            # A counter's total of 6 may include 5 deleted increments. Gossip skips such a total, and leaves
            # it to anti-entropy to subtract them.
            include_partly_deleted=policy is StalePolicy.SKIP_AND_SYNC,
        )
        if not deleted:
            if policy is StalePolicy.REPORT_TO_SENDER and local is not None:
                self._report_replaced(job, index, find_replaced_dots(local, remote))
            return remote
        if policy is StalePolicy.PUSH_TOMBSTONES:
            return with_tombstones(remote, deleted)
        if policy is StalePolicy.REPORT_TO_SENDER:
            surviving = without_deleted(remote, deleted)
            is_row_gone = summary is None and surviving is None
            # The sender needs its tombstone until it has caught up, because the deleted write may yet arrive.
            if not (is_row_gone and remote.is_tombstone):
                job.stale_results[index] = ROW_DELETED if is_row_gone else ROW_REPLACED
            return surviving
        self._request_sync(job, policy)
        return None

    def _without_canceled_ttls(
        self, job: MergeJob, index: int, key: Key, summary: RowSummary | None, remote: CollectionExpiry
    ) -> Entry | None:
        """Return the TTL row of a set or map without the TTLs that were canceled here, or None to skip it.

        A canceled TTL is revoked rather than omitted, because the sender merges the corrected row into its
        own. The row holds the current TTL and a few earlier ones, any of which may have been canceled.
        """
        horizon = self._horizon_state.effective
        policy = _choose_policy(job.origin, remote, self._horizon_state.latest.id)
        canceled: frozenset[Dot] = frozenset()
        if policy is not StalePolicy.ACCEPT:  # the peer may have missed a delete
            local = self._read_local(key, summary)
            canceled = _find_canceled_ttls(self._group_commit, horizon, key, local, remote)
            if policy is StalePolicy.REPORT_TO_SENDER and merge_entries(local, remote) != remote:
                self._report_replaced(job, index, remote.dots())
        if not canceled:
            is_garbage = summary is None and horizon.can_collect(remote)
            return None if is_garbage else remote
        if policy is StalePolicy.PUSH_TOMBSTONES:
            return _revoke_ttls(remote, canceled)
        if policy is StalePolicy.REPORT_TO_SENDER:
            is_current_ttl_canceled = remote.expiry.dot in canceled
            is_row_gone = summary is None and is_current_ttl_canceled
            job.stale_results[index] = ROW_DELETED if is_row_gone else ROW_REPLACED
            return None if is_row_gone else _revoke_ttls(remote, canceled)
        self._request_sync(job, policy)
        return None

    def _report_replaced(self, job: MergeJob, index: int, replaced: Iterable[Dot]) -> None:
        """Have a sender that is behind fetch the local row, if that replaces a write within the horizon.

        The write may have been deleted, and the row created since the comparison: by a client, or from the
        first copy of a retransmitted push. Later writes do not count, or a hot key could loop forever.
        """
        if any(map(self._horizon_state.latest.seen.covers, replaced)):
            job.stale_results[index] = ROW_OUTDATED

    def _request_sync(self, job: MergeJob, policy: StalePolicy) -> None:
        """Let a new exchange find out whether the sender missed a delete, or this node has lost the row."""
        self._peers_to_sync.append(job.sender)
        if policy is StalePolicy.REJECT_AND_SYNC:
            job.rejected_count += 1  # tells the running exchange that its repair is incomplete

    def _tombstone_if_expired(self, job: MergeJob, index: int, remote: Entry, now: Now) -> Entry:
        """Return a tombstone for an expired value whose row was collected here, or else ``remote``.

        For example, a value expired at 12:00. This node has swept it and collected the tombstone, so it has
        no row. The sender restarted and missed the sweep. An expiry is not a write, so that does not make the
        sender behind, and step 1 accepts its value as a repair. The two nodes would keep removing the value
        and returning it to each other.

        The tombstone is stored only so that the sender can receive it. It is already due for GC, which
        removes it again shortly afterward (``gc/tombstone_collector.py``).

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

        ``CounterResets`` subtracts the deleted totals. The old counter's TTL is revoked if it would expire
        the new counter.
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


def _would_delete_newer_write(local: Entry | None, tombstone: Entry, gc_horizon: GcHorizon) -> bool:
    """Return True if a collectable ``tombstone`` would win by its timestamp over a write after the horizon.

    A new node with a slow clock can date a write before a tombstone that some peer has yet to collect. The
    horizon covers all that the delete had seen, so to skip the tombstone resurrects nothing.
    """
    if isinstance(local, CounterEntry) and isinstance(tombstone, CounterEntry):
        return False  # it may have to reset increments
    written, deleted = counter_or_empty(local).register, counter_or_empty(tombstone).register
    if not isinstance(written, LwwRegister) or not isinstance(deleted, LwwRegister):
        return False
    return not gc_horizon.seen.covers(written.dot) and written.merge(deleted) is not written


# -- the TTL of a set or map


def _find_canceled_ttls(
    group_commit: GroupCommit, gc_horizon: GcHorizon, key: Key, local: Entry | None, remote: CollectionExpiry
) -> frozenset[Dot]:
    """Return the dots of the TTLs in a peer's row that were canceled and collected here.

    Suppose that the peer sends "expires at noon" for a set, a TTL whose row this node has since collected. If
    a client canceled that TTL, it must be revoked, or it would expire live elements. If it ran out, the peer
    must keep it, to expire any elements from before noon that reached no other node.
    """
    local_ttl = local.expiry if isinstance(local, CollectionExpiry) else None
    ttls = split_by_period(remote.expiry)  # the current TTL, and the earlier ones that the row remembers

    def has_seen(dot: Dot) -> bool:
        return group_commit.has_applied((dot,))

    # A TTL that was applied here before, and yet is missing from the local row, must have been collected.
    collected = {ttl.dot for ttl in ttls if is_outdated(local_ttl, ttl, has_seen)}
    return frozenset(
        ttl.dot
        for ttl in ttls
        if ttl.dot in collected and _is_presumed_canceled(group_commit, gc_horizon, key, ttl)
    )


def _revoke_ttls(row: CollectionExpiry, canceled: frozenset[Dot]) -> CollectionExpiry:
    """Override each canceled TTL with a "never expires", which serves as its tombstone."""
    for ttl in split_by_period(row.expiry):
        if ttl.dot in canceled:
            row = row.merge(CollectionExpiry(revocation_of(ttl)))
    return row


def _without_expired_element(
    group_commit: GroupCommit, gc_horizon: GcHorizon, key: Key, remote: Entry
) -> Entry:
    """If ``remote`` is an element of an expired set or map, drop its writes from before the expiry.

    Expiry is judged at the horizon's ``expired_ms`` (0 until GC first sets it), not at the current time,
    because a delayed renewal could still undo a more recent expiry. The TTL row is kept until the horizon's
    ``cleared_ms`` passes the expiry too.
    """
    expired_ms = gc_horizon.expired_ms
    if not expired_ms or not is_element(key) or not isinstance(remote, MvRegister | CounterEntry):
        return remote
    expiry = find_collection_expiry(group_commit, collection_of(key))
    return remote if expiry is None else remote.delete_before(expiry.gc_cutoff(expired_ms))


def _is_presumed_canceled(
    group_commit: GroupCommit, gc_horizon: GcHorizon, set_or_map: Key, ttl: Expiry
) -> bool:
    """Return True if a collected TTL seems to have been canceled, and False if it may have run out.

    No record says which, but GC leaves evidence, because it removes the elements of an expired set before its
    expiry row (``model/gc/horizon.py``). A row that went sooner, or an element that has outlived the TTL,
    shows that the TTL was canceled.
    """
    if ttl.at_ms > gc_horizon.cleared_ms:
        return True  # had it run out, its row would still be here
    elements = group_commit.scan(*element_bounds(set_or_map))
    for scanned_count, (key, data) in enumerate(elements):
        if scanned_count == SCANNED_ELEMENTS_MAX:
            return True  # the safer guess: it may keep expired elements, but never deletes live ones
        for dot, timestamp in _live_writes(decode_entry(key, data)):
            if timestamp < timestamp_at(ttl.at_ms) and gc_horizon.seen.covers(dot):
                return True  # all nodes had this write from before the expiry, yet GC did not delete it
    return False


def _live_writes(element: Entry) -> list[tuple[Dot, Timestamp]]:
    """An element is a multi-value register, plus a shard per writer if it was incremented."""
    counter = counter_or_empty(element)
    writes = [(shard.dot, shard.timestamp) for shard in counter.shards if not shard.is_reset]
    if isinstance(counter.register, MvRegister):
        writes += [
            (sibling.dot, sibling.timestamp)
            for sibling in counter.register.siblings
            if sibling.value is not None
        ]
    return writes
