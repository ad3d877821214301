"""Forgetting: removes the bytes of expired values, and the tombstones that nobody needs any more.

The store knows when each row has to be looked at (``model/gc/deadline.py``), so nothing scans all rows. What is due
is handled in small steps, between which the node does its other work.

* An expired value becomes a *husk*: a tombstone with the same dot and stamp. A merge puts that above the
  value. So each node does this by itself, whether others are there or not, and no node brings the value back.
* Tombstones, husks among them, are removed once the frontier in effect retires them (``node/gc/horizon_state.py``).
  So are numbers that are over as a whole. What a DELETE had seen of a number is noted (``resets.py``).
* When a set or map is over for good, its elements become tombstones, and so go as well. Its end row goes a
  frontier later, when no member has an element of that time (``model/gc/horizon.py``).
* A merge can store a *late* row: one that the frontier in effect already retires. Nodes that have removed it
  refuse it, so Merkle roots differ for as long as it stays. It is removed ``LATE_MS`` later.
* A node without an agreed time, as after a restart, misses the sweeps for expired values that the others
  make. It notices that by its own clock, and starts an exchange, which brings it their husks.

Directories of release 0.1.0 have no dues. So their first start begins a walk through all rows, which adds
them, and removes the bytes of what has expired. Nothing else is removed before it ends.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.gc.deadline import END, NEVER, TOMBSTONE, due_of_end, due_of_tombstone, gc_deadline_of
from kvgossip.model.gc.horizon import FIRST
from kvgossip.model.ids import Key, elements_of
from kvgossip.node.clocks.cluster_time import AgreedTime
from kvgossip.node.gc.counter_resets import CounterResets
from kvgossip.node.gc.horizon_state import META_FRONTIER, GcHorizonState
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.admission import Admission
from kvgossip.node.write_path.group_commit import Ahead, GroupCommit, Marks, PendingBatch
from kvgossip.store.interface import RowSummary, Store

META_EXPIRED = "expired"
STEP_ROWS = 64
STEP_MS = 10
"""The pause between two steps. A step takes some 2 ms, so other work is never held up for long."""
CORRUPT_MS = 60_000
"""The pause after a row on the way that cannot be read."""
LATE_MS = 2_000
"""How long a late row stays: long enough for the exchange that brought it to give it back to its sender."""
MISSED_MS = 1_000
"""How long after the time of a sweep a node checks whether it has missed it."""
INDEX_BYTES = 256 << 10
CHECKED_ROWS = 16
"""Rows that ``check_invariants`` looks at: it is called often."""
REST_MS_MAX = 30_000
"""For how long exchanges wait for a node that removes what all others remove, too, and makes no progress."""


class _Walk:
    """A part of the dues that is looked at, and the position in it."""

    def __init__(self, first: int, last: int) -> None:
        self.first = first
        self.last = last
        self.after: Key | None = None


@dataclass(slots=True)
class _Closing:
    """A set or map of which everything is removed that was written before ``cut``, and the position in it."""

    whole: Key
    cut: Stamp
    start: Key


def kept_ms(tuning: Tuning) -> int:
    """How long something keeps its bytes after it has expired."""
    return max(tuning.expired_kept_ms, 2 * tuning.clock_drift_ms_max)


class TombstoneCollector:
    """One walk after another, in steps."""

    def __init__(
        self,
        store: Store,
        staging: GroupCommit,
        frontiers: GcHorizonState,
        time: AgreedTime,
        *,
        resets: CounterResets,
        admission: Admission,
        journal: EffectQueue,
        tuning: Tuning,
        want_exchange: Callable[[int], None],
        note_collected: Callable[[Key, Entry, Now], None],
        expired_ms: int,
        now_ms: int,
    ) -> None:
        """``want_exchange``: with any peer, given the monotonic time. ``expired_ms``: what had expired by
        then has lost its bytes. ``note_collected``: of a row that is removed, with the uncorrected time."""
        self._note_collected = note_collected
        self._want_exchange = want_exchange
        self._store = store
        self._staging = staging
        self._dues = staging.dues
        self._frontiers = frontiers
        self._time = time
        self._resets = resets
        self._admission = admission
        self._journal = journal
        self._kept_ms = kept_ms(tuning)
        self._drift_ms_max = tuning.clock_drift_ms_max
        self._expired_ms = expired_ms
        self._walks: list[_Walk] = []
        self._closings: deque[_Closing] = deque()
        self._looked_for = FIRST.name
        """Names the frontier whose tombstones were looked for last. That walk may still be under way."""
        self._rests_for = FIRST.name
        """Names the frontier for which ``_is_resting`` was decided last."""
        self._rests_until_ms = 0
        self._is_resting = False
        self._was_discarded = False
        """True after a commit that failed, until the records are written again. A restart must know by which
        frontier tombstones went."""
        self._next_look_ms = now_ms + self._kept_ms
        self._next_step_ms = now_ms
        self._next_check_ms = now_ms + MISSED_MS
        self.has_late_rows = False
        """True if late rows were committed, and ``react`` has not scheduled their removal yet."""
        self._late_ms: int | None = None
        """When to look for late rows."""

    @property
    def is_removing(self) -> bool:
        """True while this node removes what all others remove, too. An exchange would find it all
        different.

        That begins as soon as a frontier with ends takes effect. A node that was forgotten may hold elements
        whose end row all others have removed, and they would take these for repairs.
        """
        is_about_to = self._rests_for != self._frontiers.name and bool(self._frontiers.effective.closed_ms)
        return (
            self._is_resting or (is_about_to and not self._was_discarded)
        ) and not self._admission.is_closed

    def traceless_ms(self, wall_ms: int) -> int:
        """Until when values have expired that may be gone without a trace.

        They may have gone here, or on another node whose clock is ahead, and from which a husk has come.
        """
        last_ms = self._last_expired_ms(wall_ms + self._drift_ms_max)
        return max(self._expired_ms, last_ms, self._frontiers.effective.ended_ms)

    @property
    def closed_ms(self) -> int:
        """The elements of all sets and maps are removed here that had ended for good by then."""
        frontier = self._frontiers.effective
        is_done = not self._has_work and not self.has_new_frontier and not self._was_discarded
        return frontier.ended_ms if is_done else frontier.closed_ms

    @property
    def has_new_frontier(self) -> bool:
        """True if a frontier is in effect, and what it retires has not been looked for."""
        return self._frontiers.name != self._looked_for

    # -- inputs

    def handle_timer(self, now: Now) -> None:
        if self._admission.is_closed or self._was_discarded:
            return
        now_ms = now.monotonic_ms
        if self._late_ms is not None and now_ms >= self._late_ms:
            self._late_ms, self._looked_for = None, FIRST.name
        if self.has_new_frontier and not self._staging.is_staged(META_FRONTIER):
            # What was staged before the frontier is committed now, so the walk finds it.
            self._looked_for = self._frontiers.name
            if self._frontiers.effective.ended_ms:
                self._walks.append(_Walk(END, due_of_end(self._frontiers.effective.ended_ms)))
            self._walks.append(_Walk(TOMBSTONE, due_of_tombstone(self._frontiers.until)))
        if now_ms >= self._next_look_ms:
            self._look_for_expired(now)
        if now_ms >= self._next_check_ms:
            self._check_for_missed_sweep(now)
        if now_ms >= self._next_step_ms:
            self._next_step_ms = now_ms + STEP_MS
            try:
                if self._has_work and self._admission.can_merge():
                    if not self._dues.are_complete:
                        self._step_index()
                    else:
                        self._rests_until_ms = now_ms + REST_MS_MAX
                        if self._closings:
                            self._close(self._closings[0])
                        else:
                            self._step(self._walks[0], now)
            except (CorruptRowError, EncodingError) as error:  # a repair or an exchange mends the row
                self._journal.log_corrupt_row(CorruptRowError(str(error)))
                self._next_step_ms = now_ms + CORRUPT_MS
        has_walk = bool(self._walks or self._closings) or self.has_new_frontier
        self._rests_for = self._frontiers.name
        if not has_walk or not self._dues.are_complete:
            self._rests_until_ms = now_ms + REST_MS_MAX
            self._is_resting = False
        else:
            self._is_resting = now_ms < self._rests_until_ms

    def handle_committed(self, staged: PendingBatch) -> None:
        retires = self._frontiers.retires
        self.has_late_rows = self.has_late_rows or any(
            row.due >= END and row.entry is not None and retires(row.entry) for row in staged.rows.values()
        )

    def react(self, now: Now) -> None:
        """Schedule the removal of late rows. If more keep coming, the periodic sweep removes them."""
        if self.has_late_rows:
            self.has_late_rows, self._late_ms = False, now.monotonic_ms + LATE_MS

    def handle_discarded(self) -> None:
        """What was staged is lost, the frontier perhaps: look at everything again once that is written."""
        self._was_discarded, self._is_resting = True, False
        self._walks.clear()
        self._closings.clear()
        self._looked_for = FIRST.name

    def stage(self) -> None:
        """Go on after a commit that failed: the record of the frontier is on its way again."""
        self._was_discarded = False
        self._stage_expired()

    def next_deadline_ms(self) -> int | None:
        if self._admission.is_closed or self._was_discarded:
            return None
        look_ms = min(self._next_look_ms, self._next_check_ms)
        if self._late_ms is not None:
            look_ms = min(look_ms, self._late_ms)
        if self._has_work or self.has_new_frontier:
            return min(look_ms, self._next_step_ms)
        return look_ms

    def check_invariants(self) -> None:
        for walk in self._walks:
            assert walk.first <= walk.last, "a walk has left its part of the dues"
            is_mixed = (walk.first < TOMBSTONE) != (walk.last < TOMBSTONE)
            assert not is_mixed, "one walk looks for values and tombstones"
        record = self._staging.find_meta(META_FRONTIER)
        is_written = self._was_discarded or record == self._frontiers.effective.encode()
        assert is_written, "tombstones go by a frontier that a restart does not know"
        has_walk = bool(self._walks or self._closings) or self.has_new_frontier
        assert has_walk or not self._is_resting, "exchanges wait for a node that removes nothing"
        if self._dues.is_walk_over:
            self._check_rows()

    def _check_rows(self) -> None:
        """Look at the first rows: a scan of all would take too long."""
        rows = self._store.scan(Key(b""), None, rows_max=CHECKED_ROWS, bytes_max=INDEX_BYTES)
        marks = self._store.get_marks([(self._staging.hash_of(row.key), row.key) for row in rows])
        for (key, data), mark in zip(rows, marks, strict=True):
            entry = decode_entry(key, data)
            assert mark is not None
            assert mark.due == gc_deadline_of(entry), f"{key!r} would not be forgotten in time"
            is_known = self._staging.committed_clock.covers_all(entry.known_dots())
            assert is_known, f"{key!r} would be taken for news once it is forgotten"

    # -- details

    def _last_expired_ms(self, at_ms: int) -> int:
        """Until when values have expired that are removed by ``at_ms``.

        All nodes look at the same moments, so that they differ for as short a time as possible.
        """
        return at_ms - at_ms % (2 * self._kept_ms) - self._kept_ms

    @property
    def _has_work(self) -> bool:
        """True if there is a step to do."""
        return bool(self._walks or self._closings) or not self._dues.are_complete

    def _look_for_expired(self, now: Now) -> None:
        agreed_ms, interval_ms = self._time.read(now), 2 * self._kept_ms
        if agreed_ms is None:
            self._next_look_ms = now.monotonic_ms + self._kept_ms
            return
        self._next_look_ms = now.monotonic_ms + interval_ms - agreed_ms % interval_ms
        if self._store.scan_dues(TOMBSTONE, due_of_tombstone(self._frontiers.until), rows_max=1):
            self._looked_for = FIRST.name  # what came late, such as a row that was repaired
        until_ms = max(self._last_expired_ms(agreed_ms), 0)
        was_ahead = self._expired_ms > agreed_ms  # the clock of that time
        if until_ms <= self._expired_ms and not was_ahead:
            return
        has_dues = bool(self._store.scan_dues(1, until_ms, rows_max=1))
        if has_dues or was_ahead or not self._dues.are_complete:
            self._expired_ms = until_ms
            self._stage_expired()
        if has_dues and self._dues.are_complete:
            self._walks.append(_Walk(1, until_ms))

    def _check_for_missed_sweep(self, now: Now) -> None:
        """This goes by the node's own clock. If that is wrong, the cost is one exchange too many."""
        wall_ms, interval_ms = self._time.estimate(now) - MISSED_MS, 2 * self._kept_ms
        self._next_check_ms = now.monotonic_ms + interval_ms - wall_ms % interval_ms
        until_ms = self._last_expired_ms(wall_ms)
        if until_ms > max(self._expired_ms, 0) and self._store.scan_dues(1, until_ms, rows_max=1):
            self._want_exchange(now.monotonic_ms)

    def _stage_expired(self) -> None:
        self._staging.stage_meta(META_EXPIRED, self._expired_ms.to_bytes(8, "big"))

    def _step(self, walk: _Walk, now: Now) -> None:
        staging = self._staging
        rows = self._store.scan_dues(walk.first, walk.last, rows_max=STEP_ROWS, after=walk.after)
        keys = [key for _, key in rows]
        ahead, marks = staging.read_ahead(keys), staging.read_marks(keys)
        for key in keys:
            try:
                data, mark = staging.find(key, ahead), staging.find_mark(key, marks)
                if data is not None and mark is not None:
                    self._forget(key, data, mark, now)
            except (CorruptRowError, EncodingError) as error:
                self._journal.log_corrupt_row(CorruptRowError(str(error)))
        if len(rows) < STEP_ROWS:
            self._walks.pop(0)
        else:
            walk.first, walk.after = rows[-1]

    def _forget(self, key: Key, data: bytes, mark: RowSummary, now: Now) -> None:
        """Forget what may be forgotten of an entry."""
        staging, entry = self._staging, decode_entry(key, data)
        if isinstance(entry, CollectionExpiry):  # its elements go first
            cut, first = entry.end.cut(self._frontiers.effective.ended_ms), elements_of(key)[0]
            self._closings.append(_Closing(key, cut, first))
            return
        husk = entry.after_expiry(self._expired_ms)
        is_retired = self._frontiers.retires(husk)
        if husk is entry and not is_retired:
            return
        if is_retired:
            self._note_collected(key, husk, now)
            self._resets.note(key, husk)
            staging.stage_removal(key, mark)
            self._journal.count("rows_forgotten")
        else:
            staging.stage_entry(key, husk, encode_entry(husk), replaced=mark, source=None, becomes_hot=False)
            self._journal.count("values_expired")

    def _close(self, closing: _Closing) -> None:
        """Remove some elements of a set or map that is over. Behind the last one its end row may go."""
        end = elements_of(closing.whole)[1]
        rows = self._store.scan(closing.start, end, rows_max=STEP_ROWS, bytes_max=INDEX_BYTES)
        staging, keys = self._staging, [row.key for row in rows]
        ahead, marks = staging.read_ahead(keys), staging.read_marks(keys)
        for key in keys:
            data, mark = staging.find(key, ahead), staging.find_mark(key, marks)
            if data is None or mark is None:
                continue
            entry = decode_entry(key, data)
            assert isinstance(entry, MvRegister | CounterEntry)
            closed = entry.closed(closing.cut)
            if self._frontiers.retires(closed):
                self._resets.note(key, closed)
                staging.stage_removal(key, mark)
                self._journal.count("rows_forgotten")
            elif closed is not entry:
                staging.stage_entry(
                    key, closed, encode_entry(closed), replaced=mark, source=None, becomes_hot=False
                )
        if rows:
            closing.start = Key(rows[-1].key + b"\0")
            return
        self._closings.popleft()
        whole = closing.whole
        data, mark = staging.find(whole), staging.find_mark(whole, {})
        if data is None or mark is None or not self._frontiers.retires(decode_entry(whole, data)):
            return
        staging.stage_removal(whole, mark)
        self._journal.count("rows_forgotten")

    def _step_index(self) -> None:
        """Add the dues of some older rows. The clock learns their dots, if it began anew."""
        start = self._dues.next_key
        if start is None:
            return  # rows that are under way have no dues, so the walk begins behind them
        rows = self._store.scan(start, None, rows_max=STEP_ROWS, bytes_max=INDEX_BYTES)
        ahead, marks = dict(rows), self._staging.read_marks([row.key for row in rows])
        for key, data in rows:
            entry = decode_entry(key, data)
            self._staging.stage_dots(entry.known_dots())
            if gc_deadline_of(entry) != NEVER:
                self._index(key, ahead, marks)
        self._dues.handle_step(rows[-1].key if rows else None)

    def _index(self, key: Key, ahead: Ahead, marks: Marks) -> None:
        """Add the due of the row of ``key`` if that lacks it, or take its bytes away if it has expired."""
        staging = self._staging
        mark, data = staging.find_mark(key, marks), staging.find(key, ahead)
        if mark is None or data is None or mark.due != NEVER:
            return
        entry = decode_entry(key, data)
        husk = entry.after_expiry(self._expired_ms)
        if husk is not entry:
            staging.stage_entry(key, husk, encode_entry(husk), replaced=mark, source=None, becomes_hot=False)
            self._journal.count("values_expired")
        elif gc_deadline_of(entry) != NEVER:
            staging.stage_entry(
                key, entry, data, replaced=mark, source=None, becomes_hot=False, keeps_data=True
            )
