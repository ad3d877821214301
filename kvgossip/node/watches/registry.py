"""Indexes a node's watches, and notifies them of committed changes and expired values.

The cost of a change depends on the number of matching watches, not on the total. Watches are indexed by key
or prefix, and a change needs one lookup per distinct prefix length.

A value expires without any commit, so expiries must be polled. The store's *GC index* orders the keys by
their earliest expiry time (``model/gc/deadline.py``). While there are watches, it is polled twice a second.
The siblings of a multi-value (``mv``) key can expire at different times. Their later expiry times are tracked
in memory, once a watch reads the key or the key changes. While the GC index is being built, all expiry times
are tracked that way.

The registry also keeps what a client needs to resume a watch: the recently changed keys, and the node clocks
(sets of applied writes) to which its resume token may refer. The delivery of changes to one client is in
``node/watches/cursor.py``.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from sortedcontainers import SortedSet

from kvgossip.config import STAMP_MS_MAX, Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.gc.deadline import SHARED_EXPIRY_BIT, shared_expiry_deadline
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.model.tokens.checkpoints import Checkpoints
from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.node.clocks.wall_clock import WallClock
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.interface.effects import Now
from kvgossip.node.watches.cursor import (
    PENDING_KEYS_MAX,
    ChangeReason,
    Watch,
    WatchSource,
    WatchTarget,
    expiries,
)
from kvgossip.node.watches.recent_changes import RecentChanges
from kvgossip.node.write_path.committed_rows import RowReader
from kvgossip.node.write_path.group_commit import GroupCommit, PendingBatch
from kvgossip.store.interface import Store

EXPIRY_POLL_MS = 500
POLL_ROWS = 512
BACKLOG_POLL_MS = 10
"""The pause between polls while more than ``POLL_ROWS`` expired rows are waiting."""
UNINDEXED_EXPIRIES_MAX = 65_536
HORIZONS_KEPT = 8
"""How many recent GC horizons are kept to decode tokens, which are encoded relative to a horizon."""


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
        self._store = store
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._clock = clock
        self._last_clock = group_commit.committed_clock
        """The node clock after the last commit."""
        self._recent = RecentChanges(self._if_complete(self._last_clock))
        self._source = WatchSource(
            rows,
            group_commit,
            horizon_state,
            clock,
            self._recent,
            tuning.clock_drift_ms_max,
            swept_until_ms,
            self._find_expired,
            self._has_gc_index,
            self._track_expiry,
            may_reset,
        )
        self._by_key: dict[Key, dict[Watch, None]] = {}
        """Dicts with None values serve as sets with a deterministic order."""
        self._by_prefix: dict[Key, dict[Watch, None]] = {}
        self._prefix_lengths: Counter[int] = Counter()
        """How many watched prefixes have each length. A changed key is cut to each length for lookup."""
        self._watches: dict[Watch, None] = {}
        self._behind: dict[Watch, None] = {}
        """Watches that wait for this node to catch up. Every commit and poll wakes them to check again."""
        self._next_poll_ms = 0
        self._poll_position: tuple[int, Key | None] = (0, None)
        """The expiry time and key in the GC index up to which the watches have been notified.

        The key is None if all keys of that millisecond are done.
        """
        self._unindexed_expiries: SortedSet[tuple[int, Key]] = SortedSet()
        """The expiry times that may be missing from the GC index."""
        self._recent_horizons: dict[int, NodeClock] = {}
        self.checkpoints = Checkpoints()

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
            # Nothing was polled while there were no watches, so start polling from the present. The watches
            # read from ``expired_ms`` up to what time expiries have been reported.
            self._source.expired_ms = self._clock.wall_ms(now)
            self._next_poll_ms = now.monotonic_ms + EXPIRY_POLL_MS
            self._poll_position = self._source.expired_ms, None
        watch = Watch(self._source, target, on_update, token=token, reset_reason=reset_reason, now=now)
        self._watches[watch] = None
        if watch.is_behind:
            self._behind[watch] = None
        for prefix in target.prefixes:
            (self._by_key if target.is_key else self._by_prefix).setdefault(prefix, {})[watch] = None
            self._prefix_lengths[len(prefix)] += not target.is_key
        if target.collection:
            self._by_key.setdefault(target.collection, {})[watch] = None
        return watch

    def unregister(self, watch: Watch) -> None:
        del self._watches[watch]
        self._behind.pop(watch, None)
        collection = watch.target.collection
        if collection:
            del self._by_key[collection][watch]
            if not self._by_key[collection]:
                del self._by_key[collection]
        for prefix in watch.target.prefixes:
            index = self._by_key if watch.target.is_key else self._by_prefix
            del index[prefix][watch]
            if not index[prefix]:
                del index[prefix]
            if not watch.target.is_key:
                self._prefix_lengths[len(prefix)] -= 1
                if not self._prefix_lengths[len(prefix)]:
                    del self._prefix_lengths[len(prefix)]

    def handle_committed(self, committed: PendingBatch) -> None:
        """Notify the watches of the rows in a batch that has become readable."""
        rows, previous_clock = committed.rows, self._last_clock
        self._last_clock = self._group_commit.committed_clock
        # The four conditions select, in order: local writes (the only rows with ``should_gossip``), changes
        # from a peer, touches (only the TTL changed), and ``mv`` keys that GC rewrote to remove an expired
        # sibling (``keeps_data`` would mean that it only indexed the row). Other GC work is invisible to
        # clients.
        changed = [
            key
            for key, row in rows.items()
            if row.should_gossip
            or row.source is not None
            or row.is_renewal
            or (row.entry is not None and not row.keeps_data and kind_of(key) is Kind.MV)
        ]
        self._recent.record(changed, self._if_complete(previous_clock))
        self._remember_horizon()
        if self._watches:
            for key in changed:
                self._notify(key, ChangeReason.RENEWED if rows[key].is_renewal else ChangeReason.CHANGED)
                self._track_expiry(key, rows[key].entry)
        if self._behind:
            self._behind = {watch: None for watch in self._behind if watch.is_behind}
            for watch in self._behind:
                watch.wake()

    def handle_timer(self, now: Now) -> None:
        """If a poll is due, notify the watches of the values that have expired since the last poll."""
        if not self._watches or now.monotonic_ms < self._next_poll_ms:
            return
        wall_ms, (polled_ms, _) = self._clock.wall_ms(now), self._poll_position
        if wall_ms < polled_ms:  # the clock was moved back, so these values are live again
            # ``Kind.MV`` selects the wider search, which finds keys of every kind.
            for key in self._find_expired(wall_ms, polled_ms, Kind.MV):
                self._notify(key, ChangeReason.CHANGED)
            self._poll_position = wall_ms, None
        while self._unindexed_expiries and self._unindexed_expiries[0][0] <= wall_ms:
            self._notify(self._unindexed_expiries.pop(0)[1], ChangeReason.EXPIRED)
        is_done = self._poll_expired(wall_ms)
        self._next_poll_ms = now.monotonic_ms + (EXPIRY_POLL_MS if is_done else BACKLOG_POLL_MS)
        for watch in self._behind:
            watch.wake()

    def next_deadline_ms(self) -> int | None:
        return self._next_poll_ms if self._watches else None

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
        return WatchToken(target.scope, clock, self._clock.wall_ms(now), expires_ms=STAMP_MS_MAX)

    def find_base_clock(self, horizon_id: int) -> NodeClock | None:
        """Return the node clock of the GC horizon or checkpoint with this ID, or None if it is unknown.

        A resume token lists the writes that its client has seen (``model/tokens/watch_token.py``). To stay
        short, it lists only the difference from a base clock. The base is a GC horizon (its ``seen``: the
        writes that all nodes have applied) or a *checkpoint* (a node clock saved for this purpose,
        ``model/tokens/checkpoints.py``).
        """
        # Checkpoints have negative IDs.
        if horizon_id < 0:
            return self.checkpoints.find(horizon_id, self._group_commit.committed_clock)
        self._remember_horizon()
        # Another node may have issued the token under a horizon that is known here but not yet in effect.
        latest = self._horizon_state.latest
        return latest.seen if latest.id == horizon_id else self._recent_horizons.get(horizon_id)

    def check_invariants(self) -> None:
        self._recent.check_invariants()
        assert len(self._unindexed_expiries) <= UNINDEXED_EXPIRIES_MAX
        lengths: Counter[int] = Counter()
        for watch in self._watches:
            watch.check_invariants()
            target = watch.target
            index = self._by_key if target.is_key else self._by_prefix
            is_found = all(watch in index.get(prefix, ()) for prefix in target.prefixes)
            assert is_found, "a watch is missing from the index"
            lengths.update(() if target.is_key else map(len, target.prefixes))
            assert watch in self._behind or not watch.is_behind, "a waiting watch is not tracked"
        assert self._prefix_lengths == lengths, "the prefix lengths do not match the watches"

    # -- details

    def _if_complete(self, clock: NodeClock) -> NodeClock | None:
        """Return ``clock``, or None if it may not cover all stored rows yet.

        After data loss, the node clock is rebuilt by the same scan as the GC index
        (``node/gc/horizon_state.py``), so the state of the index tells whether the clock is complete.
        """
        return clock if self._group_commit.gc_index.is_durably_complete else None

    def _poll_expired(self, wall_ms: int) -> bool:
        """Notify watches of the next values that expired by ``wall_ms``. Return True if none remain."""
        polled_ms, last = self._poll_position
        # Continue within the same millisecond if the last poll stopped at the key ``last``.
        first_ms = polled_ms + (last is None)
        if last is None and first_ms <= wall_ms:
            self._poll_expired_collections(first_ms, wall_ms)
        if first_ms <= wall_ms:
            rows = self._store.scan_gc_deadlines(first_ms, wall_ms, rows_max=POLL_ROWS, after=last)
            for _, key in rows:
                self._notify(key, ChangeReason.EXPIRED)
            if len(rows) == POLL_ROWS:
                self._poll_position = rows[-1]
                # More keys may expire in the last row's millisecond, so only the one before is complete.
                self._source.expired_ms = self._poll_position[0] - 1
                return False
        self._poll_position, self._source.expired_ms = (wall_ms, None), wall_ms
        return True

    def _poll_expired_collections(self, first_ms: int, wall_ms: int) -> None:
        """Notify watches of the counters, sets and maps that expired between the two times.

        These have a *shared expiry*, one TTL for the writes of many nodes. The GC index keeps them in a
        separate range, into which ``shared_expiry_deadline`` maps a time. The range is empty unless the node
        has ever stored such a type (``has_extended_types``).
        """
        if not self._group_commit.has_extended_types:
            return
        first, last, after = shared_expiry_deadline(first_ms), shared_expiry_deadline(wall_ms), None
        while True:
            expired = self._store.scan_gc_deadlines(first, last, rows_max=POLL_ROWS, after=after)
            for _, key in expired:
                self._notify(key, ChangeReason.EXPIRED)
            if len(expired) < POLL_ROWS:
                return
            first, after = expired[-1]

    def _has_gc_index(self) -> bool:
        """Return True if the GC index covers all rows."""
        return self._group_commit.gc_index.is_complete

    def _track_expiry(self, key: Key, entry: Entry | None) -> None:
        """Remember the expiry times of an entry that are not in the GC index."""
        times = sorted({time_ms for time_ms in expiries(entry) if time_ms}) if entry is not None else []
        # A complete index already has the earliest time, so the slice then starts at 1 (True).
        for time_ms in times[self._has_gc_index() :]:
            if len(self._unindexed_expiries) < UNINDEXED_EXPIRIES_MAX:
                self._unindexed_expiries.add((time_ms, key))

    def _remember_horizon(self) -> None:
        """Keep the GC horizon now in effect, so that tokens based on it still decode after it advances."""
        effective = self._horizon_state.effective
        if effective.id not in self._recent_horizons:
            self._recent_horizons[effective.id] = effective.seen
            if len(self._recent_horizons) > HORIZONS_KEPT:
                del self._recent_horizons[next(iter(self._recent_horizons))]

    def _notify(self, key: Key, reason: ChangeReason) -> None:
        for watch in list(self._matching_watches(key)):
            watch.notify(key, reason)
            if watch.is_behind:  # its queue overflowed, so it resumes from its last token
                self._behind[watch] = None

    def _matching_watches(self, key: Key) -> Iterator[Watch]:
        yield from self._by_key.get(key, ())
        for length in self._prefix_lengths:
            yield from self._by_prefix.get(Key(key[:length]), ())

    def _find_expired(self, after_ms: int, until_ms: int, kind: Kind) -> Sequence[Key]:
        """Return keys that expired between two times. Each scan stops just above ``PENDING_KEYS_MAX``.

        ``kind`` does not filter the keys: ``Kind.MV`` widens the search to all times before ``after_ms``.
        Suppose that two siblings expire at 10:00 and 11:00. Their key stays indexed at 10:00 until GC removes
        the first sibling, so a search from 10:30 would miss the second expiry.
        """
        # Stay below the index range of counters, sets and maps, which is searched separately.
        until_ms = min(until_ms, SHARED_EXPIRY_BIT - 1)
        if until_ms <= after_ms:
            return ()
        first_ms = 1 if kind is Kind.MV else max(after_ms, 0) + 1
        rows = self._store.scan_gc_deadlines(first_ms, until_ms, rows_max=PENDING_KEYS_MAX + 1)
        if self._group_commit.has_extended_types:
            deadlines = shared_expiry_deadline(max(after_ms, 0) + 1), shared_expiry_deadline(until_ms)
            rows += self._store.scan_gc_deadlines(*deadlines, rows_max=PENDING_KEYS_MAX + 1)
        return [key for _, key in rows]
