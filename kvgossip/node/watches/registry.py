"""Notifies a node's watches (the clients' change feeds) of committed writes and expired values.

After each commit, the registry queues every changed key with the watches that follow it. A value expires
without any commit, so a timer polls for expiries and queues those keys in the same way. Each ``Watch`` then
delivers its queue at its client's pace (``node/watches/cursor.py``).

A client reconnects with a *token*, which has a node clock: the set of writes that the client has seen.
``RecentChanges`` logs each commit's keys with the node clock before that commit, to find what such a client
has missed.
"""

from collections.abc import Callable

from kvgossip.config import STAMP_MS_MAX, Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.node.clocks.wall_clock import WallClock
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.interface.effects import Now
from kvgossip.node.watches.base_clocks import BaseClocks
from kvgossip.node.watches.cursor import Watch
from kvgossip.node.watches.expiry_index import ExpiryIndex
from kvgossip.node.watches.expiry_poller import ExpiryPoller
from kvgossip.node.watches.recent_changes import RecentChanges
from kvgossip.node.watches.source import ChangeReason, WatchSource
from kvgossip.node.watches.target import WatchTarget
from kvgossip.node.watches.watch_index import WatchIndex
from kvgossip.node.write_path.committed_rows import RowReader
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.pending_batch import PendingBatch
from kvgossip.node.write_path.staged_row import StagedRow
from kvgossip.store.interface import Store


class WatchRegistry:
    """Creates watches and routes changes to them."""

    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        horizon_state: GcHorizonState,
        rows: RowReader,
        clock: WallClock,
        *,
        swept_until_ms: Callable[[int], int],
        may_reset: Callable[[], bool],
        tuning: Tuning,
    ) -> None:
        """Create an empty registry. The two callbacks tell a watch whether it can resume or start over.

        ``swept_until_ms`` takes the wall time, and returns the expiry time up to which GC may have removed
        expired values. ``may_reset`` returns False while this node's data is too incomplete for a client to
        reload its state from it.
        """
        expiry_index = ExpiryIndex(store, group_commit)
        self._expiries = ExpiryPoller(expiry_index, self._notify)
        self._group_commit = group_commit
        self._wall_clock = clock
        self._node_clock = group_commit.committed_clock
        """The node clock after the last commit."""
        self._recent = RecentChanges(self._if_complete(self._node_clock))
        self._source = WatchSource(
            rows,
            group_commit,
            horizon_state,
            clock,
            self._recent,
            drift_ms_max=tuning.clock_drift_ms_max,
            swept_until_ms=swept_until_ms,
            find_expired=expiry_index.find_expired,
            has_gc_index=lambda: group_commit.gc_index.is_complete,
            track_expiry=self._expiries.track,
            may_reset=may_reset,
        )
        self._index = WatchIndex()
        self._watches: dict[Watch, None] = {}
        """Dicts with None values serve as sets with a deterministic order."""
        self._behind: dict[Watch, None] = {}
        """Watches that wait for this node to catch up. Every commit and poll wakes them to check again.

        For example, a client has failed over to this node with a token that covers writes yet to arrive here.
        """
        self.base_clocks = BaseClocks(group_commit, horizon_state)
        """Recent GC horizons and other shared clocks. A token is encoded as its difference from one."""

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
        """Create a ``Watch`` with these arguments. ``on_update`` must not raise or call the replica.

        ``token`` is the position from which the client resumes. If the client sent an unusable one,
        ``reset_reason`` says why, and the watch begins with a *reset*: the client reloads its entire state.
        """
        if not self._watches:
            # Nothing was polled while there were no watches.
            # ``expired_ms`` tells the watches up to which time expiries have been announced.
            self._expiries.start(wall_ms=self._wall_clock.wall_ms(now), monotonic_ms=now.monotonic_ms)
            self._source.expired_ms = self._expiries.notified_until_ms
        watch = Watch(self._source, target, on_update, token=token, reset_reason=reset_reason, now=now)
        self._watches[watch] = None
        if watch.is_behind:
            self._behind[watch] = None
        self._index.add(watch)
        return watch

    def unregister(self, watch: Watch) -> None:
        del self._watches[watch]
        self._behind.pop(watch, None)
        self._index.remove(watch)

    def handle_committed(self, committed: PendingBatch) -> None:
        """Notify the watches of the rows in a batch that has become readable.

        The batch of a long transaction, such as a Lua script, may be too large to announce without stalling
        the node. It is only logged here. The caller must pass its rows to ``announce`` a few at a time, and
        then call ``finish_notifying``.
        """
        rows, previous_clock = committed.rows, self._node_clock
        self._node_clock = self._group_commit.committed_clock
        changed = _changed_keys(rows)
        self._recent.record(changed, self._if_complete(previous_clock))
        self.base_clocks.remember_horizon()  # tokens based on this GC horizon must decode after it advances
        if committed.has_long_transaction:
            self._source.is_announcing = True
        else:
            self.notify_rows(rows)

    def finish_notifying(self) -> None:
        """Let the watches deliver a long transaction, now that all its keys are queued."""
        self._source.is_announcing = False
        for watch in list(self._watches):
            watch.wake()

    def notify_rows(self, rows: dict[Key, StagedRow]) -> None:
        """Queue committed rows for the watches that they match."""
        if self._watches:
            for key in _changed_keys(rows):
                row = rows[key]
                reason = ChangeReason.RENEWED if row.is_ttl_only else ChangeReason.CHANGED
                if row.is_ttl_only and self._expiries.has_polled_past(row.entry):
                    reason = ChangeReason.EXPIRED  # the new TTL ran out before it was committed
                # A delete is redundant if it removes a value whose expiry has already been announced.
                # ``deleted_expiry_ms`` is the expiry time of that value, if it is known.
                expiry_ms = row.deleted_expiry_ms
                is_redundant = expiry_ms is not None and expiry_ms <= self._expiries.notified_until_ms
                self._notify(key, reason, is_redundant_delete=is_redundant)
                self._expiries.track(key, row.entry)
        if self._behind:
            self._behind = {watch: None for watch in self._behind if watch.is_behind}
            for watch in self._behind:
                watch.wake()

    def handle_timer(self, now: Now) -> None:
        """If a poll is due, notify the watches of the values that have expired since the last poll."""
        if not self._watches or self._source.is_announcing or now.monotonic_ms < self._expiries.next_poll_ms:
            return
        self._expiries.poll(wall_ms=self._wall_clock.wall_ms(now), monotonic_ms=now.monotonic_ms)
        self._source.expired_ms = self._expiries.notified_until_ms
        for watch in self._behind:
            watch.wake()

    def next_deadline_ms(self) -> int | None:
        return self._expiries.next_poll_ms if self._watches else None

    # -- queries

    @property
    def count(self) -> int:
        return len(self._watches)

    def current_token(self, target: WatchTarget, now: Now) -> WatchToken:
        """Return a token for a client that wants only future changes, without the initial scan.

        It is unknown which values the client holds, so ``expires_ms``, the latest expiry time among them, is
        set to the maximum.
        """
        clock = self._group_commit.committed_clock
        return WatchToken(target.scope, clock, self._wall_clock.wall_ms(now), expires_ms=STAMP_MS_MAX)

    def check_invariants(self) -> None:
        self._recent.check_invariants()
        self._expiries.check_invariants()
        for watch in self._watches:
            watch.check_invariants()
            assert watch in self._behind or not watch.is_behind, "a waiting watch is not tracked"
        self._index.check_invariants(self._watches)

    # -- details

    def _if_complete(self, clock: NodeClock) -> NodeClock | None:
        """Return ``clock``, or None if it may not cover all stored rows yet.

        After data loss, the node clock is rebuilt by the same scan as the GC index
        (``node/gc/horizon_state.py``), so the state of the index tells whether the clock is complete.
        """
        return clock if self._group_commit.gc_index.is_durably_complete else None

    def _notify(self, key: Key, reason: ChangeReason, *, is_redundant_delete: bool = False) -> None:
        for watch in list(self._index.matching(key)):
            if is_redundant_delete and not watch.target.includes_redundant_deletes:
                continue
            watch.notify(key, reason)
            # If its queue has overflowed, the watch resumes from its last token, as after a reconnect.
            if watch.is_behind:
                self._behind[watch] = None


def _changed_keys(rows: dict[Key, StagedRow]) -> list[Key]:
    """Return the keys whose change is visible to clients."""
    return [
        key
        for key, row in rows.items()
        if row.is_local_write
        or row.source is not None  # a change from a peer
        or row.is_ttl_only  # a new TTL for the same value
        # Any other row was staged by GC, which removed it (no ``entry``), reindexed it (``keeps_data``) or
        # rewrote it. Clients see only the rewrite of an ``mv`` key, which removes an expired sibling.
        or (row.entry is not None and not row.keeps_data and kind_of(key) is Kind.MV)
    ]
