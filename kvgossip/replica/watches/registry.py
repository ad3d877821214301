"""Creates a node's watches, and notifies them of committed writes and expired values.

After each commit, the registry appends every changed key to the logs of the targets that contain it. A timer
polls for expiries, and queues those keys in the same way. Each ``Watch`` delivers its queue at its client's
pace. If the logs outgrow their budget, the watches that are furthest behind drop their queues.

A renewal is queued only where it can cause an event, so that a fleet's renewals wake none of its watchers.
For any other target, the log just notes the new expiry time, which the next token of each watch includes.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator

from kvgossip.config import TIMESTAMP_MS_MAX, Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry
from kvgossip.model.ids import Key
from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.replica.clocks.wall_clock import WallClock
from kvgossip.replica.component import Component
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.watches.changes import ChangeReason, RecentChanges, visibly_changed_keys
from kvgossip.replica.watches.cursor import Watch
from kvgossip.replica.watches.expiry import ExpiryPoller, expiries
from kvgossip.replica.watches.expiry_hold import ExpiryHold
from kvgossip.replica.watches.queues import ChangeLog, Changes, QueueBudget
from kvgossip.replica.watches.shared_reads import SharedReads
from kvgossip.replica.watches.source import BaseClocks, WatchSource
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.committed_rows import RowReader
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.pending_batch import PendingBatch, StagedRow
from kvgossip.store.interface import Store

COLLECTED_KEYS_MAX = 16_384
"""How many pairs of a target and a key are collected before they are queued, and so count as memory."""

_Table = dict[Key, dict[WatchTarget, None]]
"""The inner dicts serve as sets with a deterministic order."""


class WatchIndex:
    """Finds the watched targets that contain a key, with one lookup per distinct prefix length.

    With watches on ``a/``, ``b/`` and ``app/``, the key ``app/x`` is looked up as ``ap`` and ``app/``.
    """

    def __init__(self) -> None:
        self.watches_of: dict[WatchTarget, dict[Watch, None]] = {}
        self._by_key: _Table = {}
        self._by_prefix: _Table = {}
        self._prefix_lengths: Counter[int] = Counter()
        """How many watched prefixes have each length."""

    def add(self, watch: Watch) -> None:
        target = watch.target
        if target not in self.watches_of:
            for key in _exact_keys(target):
                self._by_key.setdefault(key, {})[target] = None
            for prefix in _prefixes(target):
                self._by_prefix.setdefault(prefix, {})[target] = None
                self._prefix_lengths[len(prefix)] += 1
        self.watches_of.setdefault(target, {})[watch] = None

    def remove(self, watch: Watch) -> None:
        target = watch.target
        del self.watches_of[target][watch]
        if self.watches_of[target]:
            return
        del self.watches_of[target]
        for key in _exact_keys(target):
            _remove_from(self._by_key, key, target)
        for prefix in _prefixes(target):
            _remove_from(self._by_prefix, prefix, target)
            self._prefix_lengths[len(prefix)] -= 1
            if not self._prefix_lengths[len(prefix)]:
                del self._prefix_lengths[len(prefix)]

    def matching(self, key: Key) -> Iterator[WatchTarget]:
        yield from self._by_key.get(key, ())
        for length in self._prefix_lengths:
            yield from self._by_prefix.get(Key(key[:length]), ())

    def check_invariants(self, watches: Iterable[Watch]) -> None:
        lengths: Counter[int] = Counter()
        for watch in watches:
            assert watch in self.watches_of.get(watch.target, ()), "a watch is missing from the index"
        for target in self.watches_of:
            table = self._by_key if target.is_key else self._by_prefix
            is_found = all(target in table.get(prefix, ()) for prefix in target.prefixes)
            assert is_found, "a watch is missing from the index"
            lengths.update(len(prefix) for prefix in _prefixes(target))
        assert self._prefix_lengths == lengths, "the prefix lengths do not match the watches"


def _exact_keys(target: WatchTarget) -> list[Key]:
    # The target of a single key stores that key as its only prefix.
    keys = list(target.prefixes) if target.is_key else []
    # A watch on the elements of a set or map also follows the row that expires or deletes them all.
    if target.collection:
        keys.append(target.collection)
    return keys


def _prefixes(target: WatchTarget) -> tuple[Key, ...]:
    return () if target.is_key else target.prefixes


def _remove_from(table: _Table, key: Key, target: WatchTarget) -> None:
    del table[key][target]
    if not table[key]:
        del table[key]


class WatchRegistry(Component):
    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        horizon_state: GcHorizonState,
        rows: RowReader,
        clock: WallClock,
        *,
        swept_until_ms: Callable[[int], int],
        sweep_cutoff_ms: Callable[[], int],
        may_reset: Callable[[], bool],
        tuning: Tuning,
    ) -> None:
        """``sweep_cutoff_ms`` reads this node's own cutoff. ``WatchSource`` describes the other callbacks."""
        self._sweep_cutoff_ms = sweep_cutoff_ms
        self._expiries = ExpiryPoller(store, group_commit, self._collect)
        self._group_commit = group_commit
        self._wall_clock = clock
        self._node_clock = group_commit.committed_clock
        """The node clock after the last commit."""
        self._recent = RecentChanges(self._if_complete(self._node_clock))
        self._source = WatchSource(
            rows=rows,
            shared_reads=SharedReads(rows),
            group_commit=group_commit,
            recent=self._recent,
            may_reset=may_reset,
            clock=clock,
            drift_ms_max=tuning.clock_drift_ms_max,
            expiry_poller=self._expiries,
            expiry_hold=ExpiryHold(rows),
            horizon_state=horizon_state,
            swept_until_ms=swept_until_ms,
        )
        self._index = WatchIndex()
        self._collected: dict[WatchTarget, Changes] = {}
        """The changes of the current commit or poll, which each watch then receives in one call."""
        self._collected_count = 0
        self.queue_budget = QueueBudget()
        self._logs: dict[WatchTarget, ChangeLog] = {}
        self.committed_at: Now | None = None
        """When the last commit became readable. It is set before ``handle_committed``."""
        self._watches: dict[Watch, None] = {}
        self._behind: dict[Watch, None] = {}
        """Watches that wait for this node to catch up. Every commit and poll wakes them to check again.

        For example, a client has failed over to this node with a token that covers writes yet to arrive here.
        """
        self.base_clocks = BaseClocks(group_commit, horizon_state)

    # -- inputs

    def register(
        self,
        target: WatchTarget,
        on_update: Callable[[], None],
        *,
        token: WatchToken | None,
        reset_reason: str,
        now: Now,
    ) -> Watch:
        """Create a ``Watch`` with these arguments. ``on_update`` must not raise or call the replica."""
        if not self._watches:
            # Nothing was polled while there were no watches.
            self._advance_hold(now)
            self._expiries.start(wall_ms=self._wall_clock.wall_ms(now), monotonic_ms=now.monotonic_ms)
            self._source.expiries_notified_until_ms = self._expiries.notified_until_ms
        # Watches that differ only in their wait share one log.
        scan_wait_ms, target = target.scan_wait_ms, target._replace(scan_wait_ms=None)
        if target not in self._logs:
            self._logs[target] = ChangeLog(self.queue_budget)
        self._hand_over_renewals(target)
        watch = Watch(
            self._source,
            target,
            self._logs[target],
            on_update,
            on_behind=self._track_behind,
            token=token,
            reset_reason=reset_reason,
            scan_wait_ms=scan_wait_ms,
            now=now,
        )
        self._watches[watch] = None
        if watch.is_behind:
            self._behind[watch] = None
        self._index.add(watch)
        return watch

    def unregister(self, watch: Watch) -> None:
        del self._watches[watch]
        self._behind.pop(watch, None)
        self._index.remove(watch)
        watch.queue.clear()
        if watch.target not in self._index.watches_of:
            del self._logs[watch.target]
        if not self._watches:
            self._source.shared_reads.clear()

    def handle_committed(self, committed: PendingBatch) -> None:
        """Notify the watches of the rows in a batch that has become readable.

        If ``committed.has_long_transaction`` (a large Lua script, for example), doing so at once could stall
        the node. The caller must then pass the rows to ``notify_rows`` a few at a time, and finally call
        ``finish_notifying``.
        """
        rows, previous_clock = committed.rows, self._node_clock
        self._node_clock = self._group_commit.committed_clock
        changed = visibly_changed_keys(rows)
        self._recent.record(changed, self._if_complete(previous_clock))
        self.base_clocks.remember_horizon()
        if committed.has_long_transaction:
            self._source.has_unnotified_rows = True
            self._source.shared_reads.clear()
        else:
            self.notify_rows(rows)

    def finish_notifying(self) -> None:
        """Let the watches deliver a long transaction, now that all its keys are queued."""
        self._source.has_unnotified_rows = False
        for watch in list(self._watches):
            watch.wake()

    def notify_rows(self, rows: dict[Key, StagedRow]) -> None:
        """Queue committed rows for the watches that they match."""
        if self._watches:
            for key in visibly_changed_keys(rows):
                row = rows[key]
                reason = self._reason_for_touch(row) if row.is_ttl_only else ChangeReason.CHANGED
                # If a value expired at 12:00 and is deleted at 12:01, the watches already know that it is
                # gone. They get such a redundant delete by default, but Redis keyspace notifications opt out.
                expiry_ms = row.deleted_expiry_ms
                is_redundant = expiry_ms is not None and expiry_ms <= self._expiries.notified_until_ms
                if reason is ChangeReason.RENEWED or isinstance(row.entry, CollectionExpiry):
                    self._collect_ttl(row, reason, is_redundant_delete=is_redundant)
                else:
                    self._collect(key, reason, is_redundant_delete=is_redundant)
                self._expiries.track(key, row.entry)
            self._notify_watches()
        if self._behind:
            self._behind = {watch: None for watch in self._behind if watch.is_behind}
            for watch in self._behind:
                watch.wake()

    def handle_timer(self, now: Now) -> None:
        """If a poll is due, notify the watches of the values that have expired since the last poll."""
        is_due = now.monotonic_ms >= self._expiries.next_poll_ms
        if not is_due or not self._watches or self._source.has_unnotified_rows:
            return
        self._advance_hold(now)
        if self._source.expiry_hold.is_active:
            self._expiries.skip_poll(now.monotonic_ms)
            for watch in self._watches:
                if watch.is_held and not watch.may_wait(now):
                    watch.release(may_miss_expiries=False)
        else:
            self._expiries.poll(wall_ms=self._wall_clock.wall_ms(now), monotonic_ms=now.monotonic_ms)
        self._notify_watches()
        # New tokens take ``wall_ms`` from this copy, which advances only once the poll has queued its keys.
        self._source.expiries_notified_until_ms = self._expiries.notified_until_ms
        for watch in self._behind:
            watch.wake()

    def handle_catch_up(self, started_ms: int | None, now: Now) -> None:
        """Note since when the node has been catching up, or with None that it no longer is."""
        self._source.expiry_hold.note_catch_up(started_ms, now.monotonic_ms, has_watches=bool(self._watches))
        self._advance_hold(now)

    def next_deadline_ms(self) -> int | None:
        return self._expiries.next_poll_ms if self._watches else None

    # -- queries

    @property
    def count(self) -> int:
        return len(self._watches)

    def current_token(self, target: WatchTarget, now: Now) -> WatchToken:
        """Return a token for a client that wants only future changes, without the initial scan.

        It is unknown which values the client holds, so ``expires_ms`` is the maximum. When the client
        resumes, any expiry that it has missed is then assumed to concern it.
        """
        clock = self._group_commit.committed_clock
        return WatchToken(target.scope, clock, self._wall_clock.wall_ms(now), expires_ms=TIMESTAMP_MS_MAX)

    def check_invariants(self) -> None:
        self._recent.check_invariants()
        self._expiries.check_invariants()
        self._source.shared_reads.check_invariants()
        for watch in self._watches:
            watch.check_invariants()
            assert watch in self._behind or not watch.is_behind, "a waiting watch is not tracked"
        self._index.check_invariants(self._watches)
        log_bytes = sum(segment.size for log in self._logs.values() for segment in log.segments())
        log_bytes += sum(watch.queue.private_bytes for watch in self._watches)
        assert self.queue_budget.log_bytes == log_bytes, "the memory of the queues is miscounted"

    # -- details

    def _advance_hold(self, now: Now) -> None:
        hold = self._source.expiry_hold
        if hold.advance(now.monotonic_ms):
            # GC may have removed expired values before any poll could find them.
            removed_until_ms = max(self._sweep_cutoff_ms(), self._source.horizon_state.effective.expired_ms)
            may_miss_expiries = removed_until_ms > self._expiries.notified_until_ms
            for watch in self._watches:
                watch.release(may_miss_expiries=may_miss_expiries)

    def _if_complete(self, clock: NodeClock) -> NodeClock | None:
        """Return ``clock``, or None if it may not cover all stored rows yet.

        After data loss, the node clock is rebuilt by the same scan as the GC index
        (``gc/horizon_state.py``), so the state of the index tells whether the clock is complete.
        Given None, ``RecentChanges`` still logs the keys, but records no point from which to resume.
        """
        return clock if self._group_commit.gc_index.is_durably_complete else None

    def _reason_for_touch(self, row: StagedRow) -> ChangeReason:
        """Return how to report a row whose value was unchanged when its new TTL was staged."""
        if self._expiries.has_polled_past(row.entry):
            return ChangeReason.EXPIRED  # the new TTL ran out before it was committed
        # The old TTL may have run out during the commit. A watch that read the row in that period has shown
        # the value as gone, even if no poll has found the expiry.
        assert self.committed_at is not None
        assert row.entry is not None
        wall_ms = self._wall_clock.wall_ms(self.committed_at)
        is_revived = self._expiries.may_have_expired(row.old_gc_deadline, wall_ms) and (
            isinstance(row.entry, CollectionExpiry) or row.entry.live(wall_ms)
        )
        return ChangeReason.CHANGED if is_revived else ChangeReason.RENEWED

    def _collect_ttl(self, row: StagedRow, reason: ChangeReason, *, is_redundant_delete: bool) -> None:
        """Like ``_collect``, for a renewed key or the expiry row of a set or map."""
        key, entry = row.key, row.entry
        expires_ms = max(expiries(entry), default=0)
        concerned = []
        for target in self._index.matching(key):
            if isinstance(entry, CollectionExpiry) and target.collection:
                has_effect = self._changes_elements(target, entry.expiry)
            else:
                has_effect = reason is not ChangeReason.RENEWED
            if has_effect or target.includes_renewals:
                concerned.append(target)
            elif expires_ms > (log := self._logs[target]).renewed_until_ms:
                log.renewed_until_ms = expires_ms
        if concerned:
            self._collect(key, reason, concerned, is_redundant_delete=is_redundant_delete)

    def _changes_elements(self, target: WatchTarget, expiry: Expiry) -> bool:
        """Return True if a new expiry row may hide or revive elements for a watch of its set or map."""
        assert self.committed_at is not None
        wall_ms = max(self._wall_clock.wall_ms(self.committed_at), self._expiries.notified_until_ms)
        if expiry.is_delete or expiry.has_passed(wall_ms):
            return True
        cutoff = expiry.previously_emptied_at
        return any(watch.cutoff != cutoff for watch in self._index.watches_of[target])

    def _hand_over_renewals(self, target: WatchTarget) -> None:
        """Move the renewed expiry time from a log to its watches, so that a new watch does not inherit it."""
        log = self._logs[target]
        if log.renewed_until_ms:
            for watch in self._index.watches_of[target]:
                watch.note_expiry(log.renewed_until_ms)
            log.renewed_until_ms = 0

    def _collect(
        self,
        key: Key,
        reason: ChangeReason,
        targets: Iterable[WatchTarget] | None = None,
        *,
        is_redundant_delete: bool = False,
    ) -> None:
        for target in self._index.matching(key) if targets is None else targets:
            if target.includes_redundant_deletes or not is_redundant_delete:
                changes = self._collected.setdefault(target, {})
                changes[key] = min(reason, changes.get(key, reason))
                self._collected_count += 1
        if self._collected_count >= COLLECTED_KEYS_MAX:
            self._notify_watches()

    def _notify_watches(self) -> None:
        self._source.shared_reads.clear()
        collected, self._collected, self._collected_count = self._collected, {}, 0
        for target, changes in collected.items():
            log = self._logs[target]
            newest = log.append(changes)
            for watch in self._index.watches_of[target]:
                watch.notify(newest)
            log.release(newest)
        if self.queue_budget.are_logs_full:
            self._drop_longest_queues()

    def _drop_longest_queues(self) -> None:
        """Free half of the memory for logs, so that the watches need not be sorted at every commit."""
        for watch in sorted(self._watches, key=lambda watch: watch.queue.backlog, reverse=True):
            if not self.queue_budget.are_logs_half_full:
                return
            watch.drop_queue()
            watch.wake()

    def _track_behind(self, watch: Watch) -> None:
        self._behind[watch] = None
