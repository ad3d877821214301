"""An add is gone exactly if a PUT or DELETE had seen it. A removal removes what was seen, and nothing else.

At the end every node must show what follows from that alone. A node that was forgotten, or that belongs to
another cluster, may bring back what others have deleted, and so may a damaged disk. Such runs are not judged,
nor is a key of which the last disk with some change was replaced.
"""

from collections.abc import Sequence

from kvgossip.model.ids import Key, Kind
from kvgossip.model.tallies.counted import shown_value
from kvgossip.model.tallies.end_row import EndRow
from kvgossip.node.contract.effects import Event
from kvgossip.sim.world.checker import Checker, NodeState
from kvgossip.sim.world.history import History
from kvgossip.sim.world.ledger import Ledger
from kvgossip.sim.world.tallies import Op, TallyChange


class ChangesAddUp(Checker):
    def __init__(self, history: History, ledger: Ledger) -> None:
        super().__init__(history, ledger)
        self._is_blurred = False

    def on_damaged(self, node: str) -> None:
        self._is_blurred = True

    def on_event(self, node: str, event: Event) -> None:
        self._is_blurred |= event.name == "member-forgotten"

    def on_settled(self, states: list[NodeState]) -> None:
        if self._is_blurred or self._ledger.strangers:
            return
        of_key: dict[Key, list[TallyChange]] = {}
        for change in self._history.changes:
            if change.may_be_done and self._ledger.holds_dot(change.dot):
                of_key.setdefault(change.key, []).append(change)
        for key, changes in of_key.items():
            if any(change.dot in self._ledger.gone for change in changes):
                continue
            wanted = self._expected(key, changes)
            for state in states:
                entry = self._ledger.disks[state.node].tallies.get(key)
                assert not isinstance(entry, EndRow)
                shown = shown_value(entry, self._history.wall_ms())
                found = None if shown is None else int(shown.body or b"0")
                if found != wanted:
                    raise self.fail(f"{state.node} shows {found} of {key!r}, not {wanted}: {entry}")

    def _expected(self, key: Key, changes: Sequence[TallyChange]) -> int | None:
        """The number, or 0 for a member that is there; None if there is nothing."""
        resets = [change for change in changes if change.op is not Op.ADD]
        alive = [
            change
            for change in changes
            if not any(reset is not change and _has_seen(reset, change, changes) for reset in resets)
        ]
        adds = [change.value for change in alive if change.op is Op.ADD]
        if key[0] != Kind.KV:  # whoever adds an element wins over whoever removes it
            resets = [change for change in alive if change.op is Op.PUT]
        last = max(resets, key=lambda change: self._ledger.tally_stamps.get(change.dot, 0), default=None)
        base = None if last is None or last.op is Op.DELETE else last.value
        return base if not adds else (base or 0) + sum(adds)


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
