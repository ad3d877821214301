"""All watches of one node: who is concerned by a change, and when a value expires.

A change costs its watches, not the number of watches. A watch is found by its key or by its prefix, and there
are only as many prefixes to look up as there are lengths of them.

The store knows when the first value of each key expires (``model/gc/deadline.py``). So while there are watches, a
look at these dues twice a second finds what has expired. When the other values of an ``mv`` key expire is
remembered here, if watches meet them or they come meanwhile. While rows of an earlier release get their dues,
that goes for all keys.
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
"""The pause between two looks of this many rows, while there is more."""
UNINDEXED_EXPIRIES_MAX = 65_536
HORIZONS_KEPT = 8
"""Frontiers by which this node understands the tokens of others, and its own earlier ones."""


class WatchRegistry:
    """Begins watches, and tells them what has changed."""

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
        """``traceless_ms``: until when values have expired that may be gone without a trace, by wall time."""
        self._store = store
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._clock = clock
        self._last_clock = group_commit.committed_clock
        """As it was after the last commit."""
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
        self._by_prefix: dict[Key, dict[Watch, None]] = {}
        self._prefix_lengths: Counter[int] = Counter()
        self._watches: dict[Watch, None] = {}
        self._behind: dict[Watch, None] = {}
        self._next_poll_ms = 0
        self._poll_position: tuple[int, Key | None] = (0, None)
        """The last due that the watches were told of."""
        self._unindexed_expiries: SortedSet[tuple[int, Key]] = SortedSet()
        """When values expire whose due the store may lack."""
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
        """Arguments as those of ``Watch``. ``on_news`` must not raise, and calls nothing of the node."""
        if not self._watches:
            self._source.expired_ms, self._next_poll_ms = (
                self._clock.wall_ms(now),
                now.monotonic_ms + EXPIRY_POLL_MS,
            )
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
        """``staged`` is durable, and its rows are shown."""
        rows, previous_clock = committed.rows, self._last_clock
        self._last_clock = self._group_commit.committed_clock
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
        if not self._watches or now.monotonic_ms < self._next_poll_ms:
            return
        wall_ms, (polled_ms, _) = self._clock.wall_ms(now), self._poll_position
        if wall_ms < polled_ms:  # the clock was set right, and these values have not expired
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
        """The mark of a client that needs to be shown nothing of what is there. Any value may expire."""
        clock = self._group_commit.committed_clock
        return WatchToken(target.scope, clock, self._clock.wall_ms(now), expires_ms=STAMP_MS_MAX)

    def find_base_clock(self, horizon_id: int) -> NodeClock | None:
        """What the frontier or checkpoint with this name had seen; None if this node does not know it."""
        if horizon_id < 0:
            return self.checkpoints.find(horizon_id, self._group_commit.committed_clock)
        self._remember_horizon()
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
            assert is_found, "a watch is not told of changes"
            lengths.update(() if target.is_key else map(len, target.prefixes))
            assert watch in self._behind or not watch.is_behind, "nobody wakes a watch that waits"
        assert self._prefix_lengths == lengths, "a watch is looked for by prefixes of other lengths"

    # -- details

    def _if_complete(self, clock: NodeClock) -> NodeClock | None:
        """None if the clock began anew, and does not know yet what the rows hold (``node/gc/horizon_state.py``)."""
        return clock if self._group_commit.gc_index.is_durably_complete else None

    def _poll_expired(self, wall_ms: int) -> bool:
        """Tell the watches of some values that had expired by ``wall_ms``. True if that was all."""
        polled_ms, last = self._poll_position
        first_ms = polled_ms + (last is None)
        if last is None and first_ms <= wall_ms:
            self._poll_expired_collections(first_ms, wall_ms)
        if first_ms <= wall_ms:
            rows = self._store.scan_gc_deadlines(first_ms, wall_ms, rows_max=POLL_ROWS, after=last)
            for _, key in rows:
                self._notify(key, ChangeReason.EXPIRED)
            if len(rows) == POLL_ROWS:
                self._poll_position = rows[-1]
                self._source.expired_ms = self._poll_position[0] - 1
                return False
        self._poll_position, self._source.expired_ms = (wall_ms, None), wall_ms
        return True

    def _poll_expired_collections(self, first_ms: int, wall_ms: int) -> None:
        """Tell the watches of numbers, sets and maps that have ended."""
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
        """True if the store knows when each value expires."""
        return self._group_commit.gc_index.is_complete

    def _track_expiry(self, key: Key, entry: Entry | None) -> None:
        """Remember when the values expire for which the store has no due."""
        times = sorted({time_ms for time_ms in expiries(entry) if time_ms}) if entry is not None else []
        for time_ms in times[self._has_gc_index() :]:
            if len(self._unindexed_expiries) < UNINDEXED_EXPIRIES_MAX:
                self._unindexed_expiries.add((time_ms, key))

    def _remember_horizon(self) -> None:
        effective = self._horizon_state.effective
        if effective.id not in self._recent_horizons:
            self._recent_horizons[effective.id] = effective.seen
            if len(self._recent_horizons) > HORIZONS_KEPT:
                del self._recent_horizons[next(iter(self._recent_horizons))]

    def _notify(self, key: Key, reason: ChangeReason) -> None:
        for watch in list(self._matching_watches(key)):
            watch.notify(key, reason)
            if watch.is_behind:  # too much waits for its client, so it goes on like one that has come back
                self._behind[watch] = None

    def _matching_watches(self, key: Key) -> Iterator[Watch]:
        yield from self._by_key.get(key, ())
        for length in self._prefix_lengths:
            yield from self._by_prefix.get(Key(key[:length]), ())

    def _find_expired(self, after_ms: int, until_ms: int, kind: Kind) -> Sequence[Key]:
        """At most one key more than may wait for a client.

        An ``mv`` key has the due of its first value until that has lost its bytes. So all that is due counts.
        """
        until_ms = min(until_ms, SHARED_EXPIRY_BIT - 1)
        if until_ms <= after_ms:
            return ()
        first_ms = 1 if kind is Kind.MV else max(after_ms, 0) + 1
        rows = self._store.scan_gc_deadlines(first_ms, until_ms, rows_max=PENDING_KEYS_MAX + 1)
        if self._group_commit.has_extended_types:
            deadlines = shared_expiry_deadline(max(after_ms, 0) + 1), shared_expiry_deadline(until_ms)
            rows += self._store.scan_gc_deadlines(*deadlines, rows_max=PENDING_KEYS_MAX + 1)
        return [key for _, key in rows]
