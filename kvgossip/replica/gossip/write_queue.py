"""Passes committed rows to ``BatchOrigin``, holds them while it has no room, and gossips the rest by key.

A batch carries every version, so on a slow link its backlog would delay all later writes. Once some peer has
no room (``gossip/backpressure.py``), rows are therefore *held*, and a new version of a key takes the
place of the old one. They move on as acknowledgments make room.

An entry is *small* up to ``rumor_inline_bytes_max``, *medium* up to ``Room.entry_bytes_max``, and otherwise
*large*. ``choose_route`` implements this table, in which a dash matches anything:

| size   | key is hot | has room | may overtake | route             |
|--------|------------|----------|--------------|-------------------|
| large  | -          | -        | -            | RUMOR             |
| medium | yes        | -        | -            | RUMOR             |
| medium | no         | yes      | -            | BATCH             |
| medium | no         | no       | -            | HOLD              |
| small  | -          | yes      | -            | BATCH             |
| small  | yes        | no       | yes          | OVERTAKE_OR_RUMOR |
| small  | no         | no       | yes          | OVERTAKE_OR_HOLD  |
| small  | yes        | no       | no           | RUMOR             |
| small  | no         | no       | no           | HOLD              |

A hot key already has a single-key rumor. Its new version is never held: it takes over that rumor or ends it,
or both would carry the key. If the origin has no peers, every entry counts as large. There is room only
if bytes are free and nothing is held.

Small entries are held in a fair queue, which is served first. Medium ones wait for ``HELD_MS_MAX``, and then
become single-key rumors. For the first ``IN_ORDER_MS`` of a backlog, nothing may overtake, and entries of
both sizes move on in the order of their latest writes.

A single-key rumor only offers a medium entry, whose chunks then yield to new writes. The wait spares a peer
that is briefly short of CPU time those rumors, which would cost it more.

Holding an entry for one peer delays the others too. If only stragglers lack room, whether because of their
disk, their link or a freeze, medium entries therefore become rumors at once, and small ones move on as fast
as the fastest peer takes them. A key that is rewritten while a straggler lacks it becomes a rumor too,
because the rumors' queue for each peer keeps only its latest version.

Invariant: each of the two queues has at most ``rumors_hot_max`` entries. Together they have at most
``BACKLOG_BYTES_MAX`` bytes, of which half may be medium entries. Beyond that, those become rumors early, and
the longest flow of small ones is left to anti-entropy.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from itertools import count, islice
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Key
from kvgossip.model.version_lineage import VersionLineage
from kvgossip.replica.flow_control.fair_queue import (
    IN_ORDER_MS,
    SMALL_COMMIT_ROWS_MAX,
    FairQueue,
    Flow,
    flow_of,
    traits_of,
)
from kvgossip.replica.gossip.backpressure import Room
from kvgossip.replica.gossip.batch_origin import BatchOrigin
from kvgossip.replica.gossip.pushes import BACKLOG_BYTES_MAX
from kvgossip.replica.gossip.rumor_mongering import RumorMonger
from kvgossip.replica.writes.pending_batch import StagedRow
from kvgossip.wire.messages import InlineEntry

HELD_MS_MAX = 1_000
HANDOVER_HELD_MS_MAX = 10_000
"""Longer than a stop takes."""

type ReadVersion = Callable[[Key], tuple[int, VersionLineage] | None]
"""Returns the digest and the lineage of a key's committed entry, or None if it is missing or unreadable."""


class SizeClass(Enum):
    SMALL = auto()
    MEDIUM = auto()
    LARGE = auto()


class RowDestination(Enum):
    """Where a newly committed row goes."""

    BATCH = auto()
    """To the origin, at once."""
    RUMOR = auto()
    """Into a single-key rumor."""
    HOLD = auto()
    """Into a queue, until there is room."""
    OVERTAKE_OR_RUMOR = auto()
    """``BATCH`` if it succeeds in overtaking the backlog, and otherwise ``RUMOR``."""
    OVERTAKE_OR_HOLD = auto()
    """``BATCH`` if it succeeds in overtaking the backlog, and otherwise ``HOLD``."""


def choose_route(
    size_class: SizeClass, *, is_hot: bool, has_room: bool, may_overtake: bool
) -> RowDestination:
    """Apply the module's table. The attempt to overtake is left to the caller, because it charges a flow."""
    if size_class is SizeClass.LARGE or (size_class is SizeClass.MEDIUM and is_hot):
        return RowDestination.RUMOR
    if has_room:
        return RowDestination.BATCH
    if size_class is SizeClass.SMALL and may_overtake:
        return RowDestination.OVERTAKE_OR_RUMOR if is_hot else RowDestination.OVERTAKE_OR_HOLD
    return RowDestination.RUMOR if is_hot else RowDestination.HOLD


class UnstoredEntry(NamedTuple):
    """A peer's entry that changed no row here, because the row already includes it or has overwritten it."""

    entry: InlineEntry
    superseded: tuple[Dot, ...]


class _Held(NamedTuple):
    row: StagedRow
    size: int
    since_ms: int
    number: int
    """Orders the entries of both queues."""


@dataclass(slots=True)
class _Released:
    """The held rows that move on into ``room``, and their total size."""

    room: Room
    rows: list[StagedRow] = field(default_factory=list)
    size: int = 0


class WrittenRow(NamedTuple):
    """What ``flows_of_commit`` needs to know of a row that another node has written."""

    key: Key
    data: bytes | None
    is_ttl_only: bool


def flows_of_commit(rows: Collection[StagedRow | WrittenRow]) -> dict[Key, Flow]:
    """Return the flow of each row. The rows of an import share one, although their sizes or prefixes differ.

    They would otherwise arrive so far out of order that the peers' node clocks could not record their dots.
    """
    flows = {
        row.key: flow_of(row.key, len(row.data or b"")) + traits_of(len(rows), is_renewal=row.is_ttl_only)
        for row in rows
    }
    if len(rows) <= SMALL_COMMIT_ROWS_MAX:
        return flows
    counts = Counter([flows[row.key] for row in rows if not row.is_ttl_only])
    merged = min([flow for flow, count in counts.items() if count > SMALL_COMMIT_ROWS_MAX], default=())
    return {key: merged if counts[flow] > SMALL_COMMIT_ROWS_MAX else flow for key, flow in flows.items()}


class WriteQueue:
    def __init__(
        self, tuning: Tuning, origin: BatchOrigin, rumors: RumorMonger, read_version: ReadVersion
    ) -> None:
        self._tuning = tuning
        self._origin = origin
        self._rumors = rumors
        self._read_version = read_version
        self._small: FairQueue[Key, _Held] = FairQueue()
        self._medium: OrderedDict[Key, _Held] = OrderedDict()
        self._medium_bytes = 0
        self._release_at_ms: int | None = None
        """When held entries may have to move on without an acknowledgment. None if there are none."""
        self._hurry_until_ms = self._in_order_until_ms = 0
        self._is_in_order = False
        self._held_ms_max = HELD_MS_MAX
        self._numbers = count()

    @property
    def held_count(self) -> int:
        return len(self._small) + len(self._medium)

    def add(self, rows: Collection[StagedRow], now_ms: int) -> bool:
        """Disseminate rows that have data. Return True if all were passed to the origin at once, in order."""
        has_peers, small_bytes_max = self._origin.has_peers, self._tuning.rumor_inline_bytes_max
        room = self._room(now_ms)
        medium_bytes_max = max(room.entry_bytes_max, small_bytes_max)
        hot_keys = self._rumors.hot_keys
        has_held = self._release_at_ms is not None
        if not has_held:
            self._is_in_order, self._in_order_until_ms = True, now_ms + IN_ORDER_MS
        admitted: list[StagedRow] = []
        flows: dict[Key, Flow] = {}
        used_bytes = 0
        for row in rows:
            key, size = row.key, len(row.data or b"")
            earlier = (self._small.get(key) or self._medium.get(key)) if has_held else None
            if earlier is not None:
                row = replace(row, superseded=row.lineage.replacing(earlier.row.lineage).superseded)

            if not has_peers or size > medium_bytes_max:
                size_class = SizeClass.LARGE
            else:
                size_class = SizeClass.SMALL if size <= small_bytes_max else SizeClass.MEDIUM
            route = choose_route(
                size_class,
                is_hot=key in hot_keys,
                has_room=used_bytes < room.free_bytes and not has_held,
                may_overtake=not (has_held and self._is_in_order),
            )
            if (
                route is not RowDestination.BATCH and route is not RowDestination.RUMOR and not flows
            ):  # only the other routes need them
                flows = flows_of_commit(rows)
            if route is RowDestination.OVERTAKE_OR_RUMOR:
                route = (
                    RowDestination.BATCH
                    if self._try_overtake(row, room, used_bytes, flows[key])
                    else RowDestination.RUMOR
                )
            elif route is RowDestination.OVERTAKE_OR_HOLD:
                route = (
                    RowDestination.BATCH
                    if self._try_overtake(row, room, used_bytes, flows[key])
                    else RowDestination.HOLD
                )

            if route is RowDestination.BATCH:
                if key in hot_keys:
                    row = replace(row, superseded=self._rumors.end_rumor(key, row.lineage).superseded)
                admitted.append(row)
                used_bytes += size
            elif route is RowDestination.RUMOR:
                self._gossip(row, now_ms)
            else:
                self._hold(row, earlier, flows[key] if size_class is SizeClass.SMALL else None, now_ms)
                has_held = True
            if earlier is not None and route is not RowDestination.HOLD:
                self._remove(key)
        self._send(admitted, now_ms)
        self.release_held(now_ms)
        return len(admitted) == len(rows)

    def add_unstored(self, items: Sequence[UnstoredEntry], now_ms: int) -> bool:
        """Send entries as far as there is room. Return False if some were dropped: a rumor needs a row.

        The peers may not have these entries, and sessions and ``copies`` wait until they have their dots.
        """
        room = self._room(now_ms)
        free_bytes = room.free_bytes
        entries: list[InlineEntry] = []
        superseded: dict[int, tuple[Dot, ...]] = {}
        for entry, dots in items:
            if free_bytes <= 0 or len(entry.data) > room.entry_bytes_max:
                continue
            if dots:
                superseded[len(entries)] = dots
            entries.append(entry)
            free_bytes -= len(entry.data)
        if entries:
            self._origin.add(entries, superseded, now_ms)
        return len(entries) == len(items)

    def stop_holding(self, now_ms: int) -> None:
        """Treat every peer without room as a straggler, also for the writes that are being committed."""
        self._hurry_until_ms = now_ms + self._tuning.rumor_interval_ms
        self.release_held(now_ms)

    def begin_handover(self, now_ms: int) -> None:
        """Keep medium entries for batches, which fill a link best. No later write will have to overtake."""
        self._held_ms_max = HANDOVER_HELD_MS_MAX
        self.release_held(now_ms)

    def release_held(self, now_ms: int) -> None:
        """Send held entries as far as there is room, and gossip those that can wait no longer."""
        if self._release_at_ms is None:
            return
        room = self._room(now_ms)
        released = _Released(room)
        while self._is_in_order and self._try_release_oldest(released, now_ms):
            pass
        is_full = self._has_too_many_small() or self._has_too_many_medium()
        if self._is_in_order and (now_ms >= self._in_order_until_ms or is_full):
            self._is_in_order = False
            released.rows += [held.row for held in self._small.take_sparse_flows()]
        if not self._is_in_order:
            self._release_small_first(released, now_ms)
        self._send(released.rows, now_ms)
        wait_ms = room.patience_ms or (self._tuning.rumor_interval_ms if self._small else HELD_MS_MAX)
        deadlines_ms = [held.since_ms + self._held_ms_max for held in islice(self._medium.values(), 1)]
        if self._is_in_order:
            deadlines_ms.append(self._in_order_until_ms)
        self._release_at_ms = min([now_ms + wait_ms, *deadlines_ms]) if self.held_count else None

    def next_deadline_ms(self) -> int | None:
        return self._release_at_ms

    def check_invariants(self) -> None:
        self._small.check_invariants()
        assert self._medium_bytes == sum(held.size for held in self._medium.values())
        assert not self._has_too_many_small()
        assert not self._has_too_many_medium()
        assert (self._release_at_ms is not None) == bool(self.held_count)

    # -- private

    def _room(self, now_ms: int) -> Room:
        room = self._origin.room(now_ms)
        if room.free_bytes > 0:
            self._small.record_room()
        return room._replace(patience_ms=0) if now_ms < self._hurry_until_ms else room

    def _try_overtake(self, row: StagedRow, room: Room, used_bytes: int, flow: Flow) -> bool:
        if self._origin.is_in_backlog(row.key, room):
            return False
        if used_bytes < _room_for_small(room) and not self._small:
            return True
        return self._small.try_overtake(flow, len(row.data or b""))

    def _hold(self, row: StagedRow, earlier: _Held | None, flow: Flow | None, now_ms: int) -> None:
        """Hold a row in place of its key's ``earlier`` version. ``flow`` is None for a medium entry."""
        key = row.key
        since_ms = now_ms if earlier is None else earlier.since_ms
        held = _Held(row, len(row.data or b""), since_ms, next(self._numbers))
        self._release_at_ms = now_ms
        if self._is_in_order and earlier is not None:  # the key moves to the end of its queue
            self._remove(key)
        if flow is not None and key not in self._medium:
            self._small.put(key, held, flow, held.size)
            return
        self._small.remove(key)
        self._medium_bytes += held.size - (self._medium[key].size if key in self._medium else 0)
        self._medium[key] = held

    def _release_small_first(self, released: _Released, now_ms: int) -> None:
        small = self._small
        while small and self._try_release_small(released, now_ms, in_order=False):
            pass
        while self._has_too_many_small():
            small.drop_longest_flow()
            self._origin.request_repair()
        while self._medium and self._try_release_medium(released, now_ms):
            pass

    def _try_release_oldest(self, released: _Released, now_ms: int) -> bool:
        medium = next(iter(self._medium.values()), None)
        if self._small and (medium is None or self._small.peek_next(in_order=True).number < medium.number):
            return self._try_release_small(released, now_ms, in_order=True)
        return medium is not None and self._try_release_medium(released, now_ms)

    def _try_release_small(self, released: _Released, now_ms: int, *, in_order: bool) -> bool:
        room = released.room
        if released.size >= _room_for_small(room):
            return False
        row, size, _, _ = self._small.take_next(in_order=in_order)
        is_rewritten = released.size >= room.free_bytes and self._origin.is_in_backlog(row.key, room)
        if is_rewritten or not self._origin.has_peers:
            self._gossip(row, now_ms, was_held=True)
        else:
            released.rows.append(row)
            released.size += size
        return True

    def _try_release_medium(self, released: _Released, now_ms: int) -> bool:
        room = released.room
        row, size, since_ms, _ = next(iter(self._medium.values()))
        has_room = released.size < room.free_bytes
        may_hold = (
            room.entry_bytes_max > 0 and room.patience_ms != 0 and now_ms < since_ms + self._held_ms_max
        )
        if has_room and size <= room.entry_bytes_max:
            released.rows.append(row)
            released.size += size
        elif not has_room and may_hold and not self._has_too_many_medium():
            return False
        else:
            self._gossip(row, now_ms, was_held=True)
        self._remove(row.key)
        return True

    def _remove(self, key: Key) -> None:
        self._small.remove(key)
        if (held := self._medium.pop(key, None)) is not None:
            self._medium_bytes -= held.size

    def _has_too_many_small(self) -> bool:
        return len(self._small) > self._tuning.rumors_hot_max or self._small.size_bytes > BACKLOG_BYTES_MAX

    def _has_too_many_medium(self) -> bool:
        bytes_max = min(BACKLOG_BYTES_MAX // 2, BACKLOG_BYTES_MAX - self._small.size_bytes)
        return len(self._medium) > self._tuning.rumors_hot_max or self._medium_bytes > bytes_max

    def _send(self, rows: Sequence[StagedRow], now_ms: int) -> None:
        if rows:
            entries = [InlineEntry(row.key, row.data or b"") for row in rows]
            superseded = {index: row.superseded for index, row in enumerate(rows) if row.superseded}
            self._origin.add(entries, superseded, now_ms)

    def _gossip(self, row: StagedRow, now_ms: int, *, was_held: bool = False) -> None:
        assert row.digest is not None
        if was_held and (stored := self._read_version(row.key)) is not None:
            # A peer's write may have replaced it meanwhile, and must then carry its dots.
            digest, lineage = stored
            self._rumors.make_hot(row.key, digest, None, now_ms, lineage.absorbing(row.lineage))
        else:
            self._rumors.make_hot(row.key, row.digest, None, now_ms, row.lineage)


def _room_for_small(room: Room) -> int:
    return room.most_free_bytes if room.patience_ms == 0 else room.free_bytes
