"""A node whose wall clock is wrong follows the majority, and keeps its correction if others go away.

Only a vote of three nodes, itself among them, may make a node adopt a time that is not its own. With fewer
votes it must have been corrected before: since it started, or in an earlier start that left a hint on its
disk. Or its clock has jumped, and it stays with the time that it went by. The time of a corrected node must
not jump when others go away, until three nodes vote again. Only if another clock shows the same may a node
go back to its own: two that were set alike cannot know that both are wrong.

At the end, when all nodes are heard, the time of each must be within the drift limit of the median clock.
"""

from kvgossip.config import Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Key
from kvgossip.node.interface.effects import Event
from kvgossip.sim.world.checker import Checker, NodeLook, NodeState, Violation
from kvgossip.sim.world.disk_oracle import Ledger
from kvgossip.sim.world.history import History
from kvgossip.sim.world.registers import Register

VOICES_MIN = 3
SLACK_MS = 3_000
"""For clock ticks of a second on both sides, drift since the last message, and the delay of messages."""
DRIFT_MS_MAX = Tuning().clock_drift_ms_max
JUMP_MS_MAX = 2 * DRIFT_MS_MAX + SLACK_MS
"""How far a corrected time may move between two looks: the drift limit, up or down, needs no event."""


class WrongClocksAreCorrected(Checker):
    def __init__(self, history: History, ledger: Ledger) -> None:
        super().__init__(history, ledger)
        self._last: list[NodeLook] = []
        self._corrected: set[str] = set()
        """Nodes that a vote found wrong since they started."""
        self._doubtful: dict[str, Event] = {}
        """Nodes that have just been corrected with fewer than three votes, and what they logged."""
        self._held: dict[str, NodeLook] = {}
        """The last look at each corrected node, if no vote has said otherwise since."""

    def on_restarted(self, node: str, rows: dict[Key, Register], clock: NodeClock) -> None:
        self._corrected.discard(node)
        self._held.pop(node, None)
        self._last = [look for look in self._last if look.node != node]

    def on_event(self, node: str, event: Event) -> None:
        if event.name not in ("clock-wrong", "clock-right"):
            return
        is_wrong = event.name == "clock-wrong"
        if int(event.fields["heard"]) + 1 >= VOICES_MIN:
            self._held.pop(node, None)
            self._corrected.discard(node)
        elif is_wrong and node not in self._corrected and not self._ledger.disks[node].has_clock_hint:
            if not any(look.node == node for look in self._last):
                raise self._adopts_one(node, event)
            self._doubtful[node] = event
        if is_wrong:
            self._corrected.add(node)

    def on_looked(self, looks: list[NodeLook]) -> None:
        last, self._last = {look.node: look for look in self._last}, looks
        doubtful, self._doubtful = self._doubtful, {}
        for look in looks:
            if look.node in doubtful and look.node in last:
                moved_ms = abs(look.goes_by_ms - last[look.node].goes_by_ms)
                if moved_ms > JUMP_MS_MAX:
                    raise self._adopts_one(look.node, doubtful[look.node])
            before = self._held.pop(look.node, None)
            if before is not None and look.live_count + 1 < VOICES_MIN:
                self._check_held(before, look, looks)
            if look.correction_ms:
                self._held[look.node] = look

    def on_settled(self, states: list[NodeState]) -> None:
        offsets = sorted(look.offset_ms for look in self._last)
        if len(offsets) < VOICES_MIN:
            return
        low, high = offsets[(len(offsets) - 1) // 2], offsets[len(offsets) // 2]
        limit_ms = DRIFT_MS_MAX + SLACK_MS
        for look in self._last:
            if not low - limit_ms <= look.goes_by_ms <= high + limit_ms:
                raise self.fail(
                    f"at the end {look.node} goes by a time that is {look.goes_by_ms} ms ahead, corrected by"
                    f" {look.correction_ms}; the clocks of all are {offsets} ms ahead"
                )

    def _adopts_one(self, node: str, event: Event) -> Violation:
        return self.fail(f"{node} adopts the clock of the only node that it hears: {event.fields}")

    def _check_held(self, before: NodeLook, look: NodeLook, looks: list[NodeLook]) -> None:
        """Check that the time of a corrected node has not jumped while fewer than three nodes could vote."""
        is_shared = any(
            other.node != look.node and abs(other.offset_ms - look.offset_ms) <= JUMP_MS_MAX
            for other in looks
        )
        if not look.correction_ms and is_shared:
            return
        if abs(look.goes_by_ms - before.goes_by_ms) > JUMP_MS_MAX:
            raise self.fail(
                f"{look.node} was corrected and went by a time {before.goes_by_ms} ms ahead; now it hears"
                f" {look.live_count} other nodes and goes by one {look.goes_by_ms} ms ahead"
            )
