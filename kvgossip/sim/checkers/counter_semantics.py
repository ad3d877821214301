"""An add is gone exactly if a PUT or DELETE had seen it. A removal removes what was seen, and nothing else.
A TTL that was replaced or removed stays so.

At the end every node must show what follows from that alone, also after members were forgotten and
directories restored. As for other keys, a PUT that only a forgotten member had may count as later than a
DELETE whose tombstone was collected.

Not judged: a run in which a disk lost rows, a key of which the last disk with some change was replaced, and a
counter whose tombstone was collected on disks that have all been replaced since.
"""

from collections.abc import Sequence

from kvgossip.model.crdt.counter import CounterEntry, shown_value
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.ids import Key, Kind, is_whole
from kvgossip.sim.world.checker import Checker, NodeState
from kvgossip.sim.world.counter_operations import Op, TallyChange
from kvgossip.sim.world.disk_oracle import Ledger
from kvgossip.sim.world.history import History


class ChangesAddUp(Checker):
    def __init__(self, history: History, ledger: Ledger) -> None:
        super().__init__(history, ledger)
        self._has_lost_rows = False

    def on_damaged(self, node: str) -> None:
        self._has_lost_rows = True

    def on_settled(self, states: list[NodeState]) -> None:
        if self._has_lost_rows or self._ledger.strangers:
            return
        of_key: dict[Key, list[TallyChange]] = {}
        for change in self._history.changes:
            if change.may_be_done and self._ledger.holds_dot(change.dot):
                of_key.setdefault(change.key, []).append(change)
        for key, changes in of_key.items():
            if any(change.dot in self._ledger.gone for change in changes) or self._are_resets_erased(key):
                continue
            wanted = self._expected(key, changes)
            for state in states:
                entry = self._ledger.disks[state.node].tallies.get(key)
                found = self._shown(key, entry)
                if found not in wanted:
                    raise self.fail(f"{state.node} shows {found} of {key!r}, not one of {wanted}: {entry}")

    def _shown(self, key: Key, entry: Entry | None) -> int | None:
        if isinstance(entry, CollectionExpiry):
            return entry.end.at_ms
        shown = shown_value(entry, self._history.wall_ms())
        return (0 if is_whole(key) else None) if shown is None else int(shown.body or b"0")

    def _are_resets_erased(self, key: Key) -> bool:
        """True if a tombstone of a counter was collected, and no disk is left on which that happened."""
        left = [row for disk in self._ledger.disks.values() for row in disk.collected.get(key, ())]
        rows = [row for row, _ in self._ledger.collected.get(key, ()) if isinstance(row, CounterEntry)]
        return any(row.is_tombstone and row not in left for row in rows)

    def _expected(self, key: Key, changes: Sequence[TallyChange]) -> list[int | None]:
        """The number, 0 for a member that is there, or None if there is nothing; of a set when it expires."""
        resets = [change for change in changes if change.op is not Op.ADD]
        alive = [
            change
            for change in changes
            if not any(reset is not change and _has_seen(reset, change, changes) for reset in resets)
        ]
        if is_whole(key):
            return [touch.value for touch in alive]
        adds = [change.value for change in alive if change.op is Op.ADD]
        if key[0] != Kind.KV:  # whoever adds an element wins over whoever removes it
            resets = [change for change in alive if change.op is Op.PUT]
        last = max(resets, key=lambda change: self._ledger.tally_stamps.get(change.dot, 0), default=None)
        bases = [None if last is None or last.op is Op.DELETE else last.value]
        if key[0] == Kind.KV:
            bases += [put.value for put in alive if put.op is Op.PUT and self._outlasts(put, resets)]
        return [base if not adds else (base or 0) + sum(adds) for base in bases]

    def _outlasts(self, put: TallyChange, resets: Sequence[TallyChange]) -> bool:
        """True if all later writes went with a tombstone, at a node that had not seen ``put``."""
        stamps = self._ledger.tally_stamps
        latest = max(stamps.get(reset.dot, 0) for reset in resets)
        return any(
            row.is_tombstone and row.last_stamp >= latest and not seen.covers(put.dot)
            for row, seen in self._ledger.collected.get(put.key, ())
        )


def _has_seen(reset: TallyChange, change: TallyChange, of_key: Sequence[TallyChange]) -> bool:
    """True if the node of ``reset`` had seen ``change``.

    A row names only the last add of each writer, and its sum includes the earlier ones. So a node can show an
    add before its clock covers that add.
    """
    return reset.seen.covers(change.dot) or (
        change.op is Op.ADD
        and any(
            later.dot.writer == change.dot.writer
            and later.dot.counter > change.dot.counter
            and later.op is Op.ADD
            and reset.seen.covers(later.dot)
            for later in of_key
        )
    )
