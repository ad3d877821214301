"""Checks the invariant of ``replica/gc/horizon_state.py`` after every commit, for keys of every type.

``NoResurrection`` sees a deleted value only when it has returned to a node that once stored the tombstone.
This checker sees the state that allows it: a node clock that covers a delete of which the node has no trace.

A commit is checked only for the keys that it changes, and those whose deletes it newly covers or collects.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import as_counter
from kvgossip.model.crdt.entry import Entry, merge_entries
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import Key, is_history
from tests.simulation.world.checker import Checker
from tests.simulation.world.history import History
from tests.simulation.world.oracle.clock_difference import newly_covered_dots
from tests.simulation.world.oracle.disk_oracle import DiskOracle, DurableBatch


@dataclass(slots=True)
class _Delete:
    dot: Dot
    key: Key
    row: Entry
    """The row in which the delete first became durable. Merging it removes the deleted writes."""
    horizons: dict[int, NodeClock] = field(default_factory=dict)
    """The writes of each horizon under which some node has collected the tombstone, by horizon ID."""


class HorizonsCoverDeletes(Checker):
    """If a node's clock covers a collected delete, so does its latest horizon, and the deleted write is gone.

    A node that still stores the tombstone, or a later write, need not have heard of the horizon yet. A write
    counts as deleted only if every horizon that collected the tombstone covers it. Otherwise, some node has
    collected the tombstone without ever seeing the write, and must take it for a new one.

    An expired counter that the latest horizon allows to be collected holds no value, like a tombstone. It is
    judged again if its TTL changes.
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._values: set[Dot] = set()
        """The writes that had a value. Expiry and stale-row repair make tombstones with such dots."""
        self._deletes: dict[Dot, _Delete] = {}
        self._collected: defaultdict[Key, list[_Delete]] = defaultdict(list)
        self._checked_horizons: dict[str, GcHorizon] = {}
        """Each node's latest horizon at its last commit."""

    def on_durable(self, durable: DurableBatch) -> None:
        disk = self._oracle.disks[durable.node]
        for key in durable.keys:
            if (row := disk.row(key)) is not None and not is_history(key):
                self._record_writes(key, row)
        for key, row in durable.removed_rows:
            if disk.gc_horizon.can_collect(row) and self._record_collection(row, disk.gc_horizon):
                for node in self._oracle.disks:
                    self._check(node, [key])
        if self._collected:
            self._check(durable.node, self._affected_keys(durable))

    def on_disk_replaced(self, node: str) -> None:
        self._checked_horizons.pop(node, None)

    def _record_writes(self, key: Key, row: Entry) -> None:
        for dot, has_value in _writes_of(row):
            if has_value:
                self._values.add(dot)
            elif dot not in self._values and dot not in self._deletes:
                self._deletes[dot] = _Delete(dot, key, row)

    def _record_collection(self, row: Entry, horizon: GcHorizon) -> bool:
        """Return True if ``row`` has a delete that no node had collected before."""
        is_first = False
        for dot, _ in _writes_of(row):
            if delete := self._deletes.get(dot):
                if not delete.horizons:
                    self._collected[delete.key].append(delete)
                    is_first = True
                delete.horizons[horizon.id] = horizon.seen
        return is_first

    def _affected_keys(self, durable: DurableBatch) -> Iterable[Key]:
        before, latest = (
            self._checked_horizons.get(durable.node),
            self._oracle.disks[durable.node].latest_horizon,
        )
        self._checked_horizons[durable.node] = latest
        if before is None or (before is not latest and not latest.seen.includes(before.seen)):
            return list(self._collected)
        covered = newly_covered_dots(durable.old_clock, durable.new_clock)
        return dict.fromkeys([*durable.keys, *(self._deletes[d].key for d in covered if d in self._deletes)])

    def _check(self, node: str, keys: Iterable[Key]) -> None:
        disk = self._oracle.disks[node]
        latest = disk.latest_horizon
        for key in keys:
            if key not in self._collected:
                continue
            row = disk.row(key)
            held = [] if row is None or latest.can_collect(row) else _value_dots(row)
            for delete in self._collected[key]:
                if not disk.clock.covers(delete.dot):
                    continue
                if deleted := _deleted_writes(delete, row, held):
                    raise self.fail(f"{_claim(node, delete)}, but it holds the deleted write {deleted[0]}")
                if not latest.seen.covers(delete.dot) and merge_entries(row, delete.row) != row:
                    raise self.fail(
                        f"{_claim(node, delete)}, but neither its row nor its latest horizon"
                        f" {latest.number} does"
                    )


def _claim(node: str, delete: _Delete) -> str:
    return f"the clock of {node} covers {delete.dot}, a collected delete of {delete.key!r}"


def _deleted_writes(delete: _Delete, row: Entry | None, held: list[Dot]) -> list[Dot]:
    """Return the dots among ``held``, the values of ``row``, that ``delete`` has removed."""
    known = [dot for dot in held if all(seen.covers(dot) for seen in delete.horizons.values())]
    if not known:
        return []
    surviving = _value_dots(merge_entries(row, delete.row))
    return [dot for dot in known if dot not in surviving]


def _value_dots(row: Entry | None) -> list[Dot]:
    return [] if row is None else [dot for dot, has_value in _writes_of(row) if has_value]


def _writes_of(row: Entry) -> list[tuple[Dot, bool]]:
    """Return the dot of each PUT, DELETE and running total in ``row``, and whether it has a value."""
    if isinstance(row, LwwRegister):
        return [(row.dot, row.value is not None)]
    if isinstance(row, CollectionExpiry):
        return []
    counter = as_counter(row)
    writes = [(shard.dot, True) for shard in counter.shards if not shard.is_reset]
    if isinstance(counter.register, LwwRegister):
        writes += _writes_of(counter.register)
    elif counter.register is not None:
        writes += [(sibling.dot, sibling.value is not None) for sibling in counter.register.siblings]
    return writes
