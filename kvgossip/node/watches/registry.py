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
from kvgossip.model.gc.deadline import END, due_of_end
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.model.tokens.checkpoints import Checkpoints
from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.node.clocks.wall_clock import WallClock
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.interface.effects import Now
from kvgossip.node.watches.cursor import WAITING_MAX, News, Source, Target, Watch, expiries
from kvgossip.node.watches.recent_changes import Recent
from kvgossip.node.write_path.committed_rows import Rows
from kvgossip.node.write_path.group_commit import GroupCommit, PendingBatch
from kvgossip.store.interface import Store

LOOK_MS = 500
LOOK_ROWS = 512
LOOK_ON_MS = 10
"""The pause between two looks of this many rows, while there is more."""
WITHOUT_DUE_MAX = 65_536
FRONTIERS_KEPT = 8
"""Frontiers by which this node understands the tokens of others, and its own earlier ones."""


class WatchRegistry:
    """Begins watches, and tells them what has changed."""

    def __init__(
        self,
        store: Store,
        staging: GroupCommit,
        frontiers: GcHorizonState,
        rows: Rows,
        clock: WallClock,
        *,
        traceless_ms: Callable[[int], int],
        may_reset: Callable[[], bool],
        tuning: Tuning,
    ) -> None:
        """``traceless_ms``: until when values have expired that may be gone without a trace, by wall time."""
        self._store = store
        self._staging = staging
        self._frontiers = frontiers
        self._clock = clock
        self._seen = staging.committed_clock
        """As it was after the last commit."""
        self._recent = Recent(self._whole(self._seen))
        self._source = Source(
            rows,
            staging,
            frontiers,
            clock,
            self._recent,
            tuning.clock_drift_ms_max,
            traceless_ms,
            self._find_expired,
            self._has_dues,
            self._note_expiry,
            may_reset,
        )
        self._by_key: dict[Key, dict[Watch, None]] = {}
        self._by_prefix: dict[Key, dict[Watch, None]] = {}
        self._lengths: Counter[int] = Counter()
        self._watches: dict[Watch, None] = {}
        self._behind: dict[Watch, None] = {}
        self._next_look_ms = 0
        self._looked: tuple[int, Key | None] = (0, None)
        """The last due that the watches were told of."""
        self._without_due: SortedSet[tuple[int, Key]] = SortedSet()
        """When values expire whose due the store may lack."""
        self._kept_frontiers: dict[int, NodeClock] = {}
        self.checkpoints = Checkpoints()

    # -- inputs

    def begin(
        self, target: Target, on_news: Callable[[], None], *, seen: WatchToken | None, anew: str, now: Now
    ) -> Watch:
        """Arguments as those of ``Watch``. ``on_news`` must not raise, and calls nothing of the node."""
        if not self._watches:
            self._source.expired_ms, self._next_look_ms = self._clock.wall_ms(now), now.monotonic_ms + LOOK_MS
            self._looked = self._source.expired_ms, None
        watch = Watch(self._source, target, on_news, seen=seen, anew=anew, now=now)
        self._watches[watch] = None
        if watch.is_behind:
            self._behind[watch] = None
        for prefix in target.prefixes:
            (self._by_key if target.is_key else self._by_prefix).setdefault(prefix, {})[watch] = None
            self._lengths[len(prefix)] += not target.is_key
        if target.whole:
            self._by_key.setdefault(target.whole, {})[watch] = None
        return watch

    def end(self, watch: Watch) -> None:
        del self._watches[watch]
        self._behind.pop(watch, None)
        whole = watch.target.whole
        if whole:
            del self._by_key[whole][watch]
            if not self._by_key[whole]:
                del self._by_key[whole]
        for prefix in watch.target.prefixes:
            found = self._by_key if watch.target.is_key else self._by_prefix
            del found[prefix][watch]
            if not found[prefix]:
                del found[prefix]
            if not watch.target.is_key:
                self._lengths[len(prefix)] -= 1
                if not self._lengths[len(prefix)]:
                    del self._lengths[len(prefix)]

    def handle_committed(self, staged: PendingBatch) -> None:
        """``staged`` is durable, and its rows are shown."""
        rows, before = staged.rows, self._seen
        self._seen = self._staging.committed_clock
        changed = [
            key
            for key, row in rows.items()
            if row.becomes_hot
            or row.source is not None
            or row.is_renewal
            or (row.entry is not None and not row.keeps_data and kind_of(key) is Kind.MV)
        ]
        self._recent.note(changed, self._whole(before))
        self._keep_frontier()
        if self._watches:
            for key in changed:
                self._note(key, News.RENEWED if rows[key].is_renewal else News.CHANGED)
                self._note_expiry(key, rows[key].entry)
        if self._behind:
            self._behind = {watch: None for watch in self._behind if watch.is_behind}
            for watch in self._behind:
                watch.wake()

    def handle_timer(self, now: Now) -> None:
        if not self._watches or now.monotonic_ms < self._next_look_ms:
            return
        wall_ms, (looked_ms, _) = self._clock.wall_ms(now), self._looked
        if wall_ms < looked_ms:  # the clock was set right, and these values have not expired
            for key in self._find_expired(wall_ms, looked_ms, Kind.MV):
                self._note(key, News.CHANGED)
            self._looked = wall_ms, None
        while self._without_due and self._without_due[0][0] <= wall_ms:
            self._note(self._without_due.pop(0)[1], News.EXPIRED)
        is_done = self._look(wall_ms)
        self._next_look_ms = now.monotonic_ms + (LOOK_MS if is_done else LOOK_ON_MS)
        for watch in self._behind:
            watch.wake()

    def next_deadline_ms(self) -> int | None:
        return self._next_look_ms if self._watches else None

    # -- queries

    @property
    def count(self) -> int:
        return len(self._watches)

    def seen_now(self, target: Target, now: Now) -> WatchToken:
        """The mark of a client that needs to be shown nothing of what is there. Any value may expire."""
        clock = self._staging.committed_clock
        return WatchToken(target.scope, clock, self._clock.wall_ms(now), expires_ms=STAMP_MS_MAX)

    def find_frontier(self, name: int) -> NodeClock | None:
        """What the frontier or checkpoint with this name had seen; None if this node does not know it."""
        if name < 0:
            return self.checkpoints.find(name, self._staging.committed_clock)
        self._keep_frontier()
        heard = self._frontiers.heard
        return heard.seen if heard.name == name else self._kept_frontiers.get(name)

    def check_invariants(self) -> None:
        self._recent.check_invariants()
        assert len(self._without_due) <= WITHOUT_DUE_MAX
        lengths: Counter[int] = Counter()
        for watch in self._watches:
            watch.check_invariants()
            target = watch.target
            place = self._by_key if target.is_key else self._by_prefix
            is_found = all(watch in place.get(prefix, ()) for prefix in target.prefixes)
            assert is_found, "a watch is not told of changes"
            lengths.update(() if target.is_key else map(len, target.prefixes))
            assert watch in self._behind or not watch.is_behind, "nobody wakes a watch that waits"
        assert self._lengths == lengths, "a watch is looked for by prefixes of other lengths"

    # -- details

    def _whole(self, clock: NodeClock) -> NodeClock | None:
        """None if the clock began anew, and does not know yet what the rows hold (``node/gc/horizon_state.py``)."""
        return clock if self._staging.dues.is_walk_over else None

    def _look(self, wall_ms: int) -> bool:
        """Tell the watches of some values that had expired by ``wall_ms``. True if that was all."""
        looked_ms, last = self._looked
        first_ms = looked_ms + (last is None)
        if last is None and first_ms <= wall_ms:
            self._look_for_ends(first_ms, wall_ms)
        if first_ms <= wall_ms:
            rows = self._store.scan_dues(first_ms, wall_ms, rows_max=LOOK_ROWS, after=last)
            for _, key in rows:
                self._note(key, News.EXPIRED)
            if len(rows) == LOOK_ROWS:
                self._looked = rows[-1]
                self._source.expired_ms = self._looked[0] - 1
                return False
        self._looked, self._source.expired_ms = (wall_ms, None), wall_ms
        return True

    def _look_for_ends(self, first_ms: int, wall_ms: int) -> None:
        """Tell the watches of numbers, sets and maps that have ended."""
        if not self._staging.has_types:
            return
        first, last, after = due_of_end(first_ms), due_of_end(wall_ms), None
        while True:
            ended = self._store.scan_dues(first, last, rows_max=LOOK_ROWS, after=after)
            for _, key in ended:
                self._note(key, News.EXPIRED)
            if len(ended) < LOOK_ROWS:
                return
            first, after = ended[-1]

    def _has_dues(self) -> bool:
        """True if the store knows when each value expires."""
        return self._staging.dues.are_complete

    def _note_expiry(self, key: Key, entry: Entry | None) -> None:
        """Remember when the values expire for which the store has no due."""
        times = sorted({time_ms for time_ms in expiries(entry) if time_ms}) if entry is not None else []
        for time_ms in times[self._has_dues() :]:
            if len(self._without_due) < WITHOUT_DUE_MAX:
                self._without_due.add((time_ms, key))

    def _keep_frontier(self) -> None:
        effective = self._frontiers.effective
        if effective.name not in self._kept_frontiers:
            self._kept_frontiers[effective.name] = effective.seen
            if len(self._kept_frontiers) > FRONTIERS_KEPT:
                del self._kept_frontiers[next(iter(self._kept_frontiers))]

    def _note(self, key: Key, news: News) -> None:
        for watch in list(self._concerned(key)):
            watch.note(key, news)
            if watch.is_behind:  # too much waits for its client, so it goes on like one that has come back
                self._behind[watch] = None

    def _concerned(self, key: Key) -> Iterator[Watch]:
        yield from self._by_key.get(key, ())
        for length in self._lengths:
            yield from self._by_prefix.get(Key(key[:length]), ())

    def _find_expired(self, after_ms: int, until_ms: int, kind: Kind) -> Sequence[Key]:
        """At most one key more than may wait for a client.

        An ``mv`` key has the due of its first value until that has lost its bytes. So all that is due counts.
        """
        until_ms = min(until_ms, END - 1)
        if until_ms <= after_ms:
            return ()
        first_ms = 1 if kind is Kind.MV else max(after_ms, 0) + 1
        rows = self._store.scan_dues(first_ms, until_ms, rows_max=WAITING_MAX + 1)
        if self._staging.has_types:
            ends = due_of_end(max(after_ms, 0) + 1), due_of_end(until_ms)
            rows += self._store.scan_dues(*ends, rows_max=WAITING_MAX + 1)
        return [key for _, key in rows]
