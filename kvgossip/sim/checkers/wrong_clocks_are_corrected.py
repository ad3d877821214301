"""A node with a wrong wall clock follows the majority, and keeps its correction when peers fail.

Nodes compare wall clocks with the peers that they hear from, and each clock counts as a *vote*. An outvoted
node logs ``clock-wrong`` and is then *corrected*: it adds an offset to its clock, and saves a *hint* of that
on disk for its next start. It logs ``clock-right`` when it drops the offset.

A node may adopt another time only on a vote of at least three nodes, including itself. With fewer votes, a
correction is allowed in two cases: the node was already corrected (since it started, or in an earlier run
that left a hint on disk), or its clock has jumped and it keeps the time that it used before.

When peers become unreachable, a corrected node's time must not jump until three nodes vote again. It may
revert to its own clock only if another clock agrees, because two nodes with the same error cannot detect it.

At the end, when all nodes are connected, each node's time must be within the drift limit of the median clock.

The checker works from logged events and from samples of all clocks. In a sample, ``offset_ms`` is the error
of the raw wall clock, and ``corrected_offset_ms`` is the error of the time that the node actually uses.
"""

from kvgossip.config import Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Key
from kvgossip.node.interface.effects import Event
from kvgossip.sim.world.checker import Checker, ClockSample, NodeState, Violation
from kvgossip.sim.world.disk_oracle import DiskOracle
from kvgossip.sim.world.history import History
from kvgossip.sim.world.registers import Register

VOTES_MIN = 3
SLACK_MS = 3_000
"""Allows for one-second ticks on both sides, drift since the last message, and network delay."""
DRIFT_MS_MAX = Tuning().clock_drift_ms_max
"""The drift limit: how far a wall clock may be from the others before it counts as wrong."""
JUMP_MS_MAX = 2 * DRIFT_MS_MAX + SLACK_MS
"""How far a corrected time may move between samples. Drift within the limit logs no event."""


class WrongClocksAreCorrected(Checker):
    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._last_samples: list[ClockSample] = []
        self._corrected: set[str] = set()
        """Nodes that a vote found wrong since they started."""
        self._without_quorum: dict[str, Event] = {}
        """Nodes that have just been corrected with fewer than three votes, and what they logged."""
        self._corrected_samples: dict[str, ClockSample] = {}
        """The last sample of each corrected node, unless a vote has taken place since."""

    def on_restarted(self, node: str, rows: dict[Key, Register], clock: NodeClock) -> None:
        self._corrected.discard(node)
        self._corrected_samples.pop(node, None)
        self._last_samples = [sample for sample in self._last_samples if sample.node != node]

    def on_event(self, node: str, event: Event) -> None:
        if event.name not in ("clock-wrong", "clock-right"):
            return
        is_wrong = event.name == "clock-wrong"
        # ``heard`` counts the peers that voted, and the node itself is one more.
        if int(event.fields["heard"]) + 1 >= VOTES_MIN:
            self._corrected_samples.pop(node, None)
            self._corrected.discard(node)
        elif is_wrong and node not in self._corrected and not self._oracle.disks[node].has_clock_hint:
            # This is allowed only if the node kept the time that it used before. The next sample decides, but
            # a node without an earlier sample had no such time.
            if not any(sample.node == node for sample in self._last_samples):
                raise self._no_quorum_violation(node, event)
            self._without_quorum[node] = event
        if is_wrong:
            self._corrected.add(node)

    def on_clocks_sampled(self, samples: list[ClockSample]) -> None:
        last, self._last_samples = {sample.node: sample for sample in self._last_samples}, samples
        without_quorum, self._without_quorum = self._without_quorum, {}
        for sample in samples:
            if sample.node in without_quorum and sample.node in last:
                moved_ms = abs(sample.corrected_offset_ms - last[sample.node].corrected_offset_ms)
                if moved_ms > JUMP_MS_MAX:
                    raise self._no_quorum_violation(sample.node, without_quorum[sample.node])
            before = self._corrected_samples.pop(sample.node, None)
            if before is not None and sample.live_count + 1 < VOTES_MIN:
                self._check_no_jump(before, sample, samples)
            if sample.correction_ms:
                self._corrected_samples[sample.node] = sample

    def on_settled(self, states: list[NodeState]) -> None:
        offsets = sorted(sample.offset_ms for sample in self._last_samples)
        if len(offsets) < VOTES_MIN:
            return
        # With an even number of nodes, either of the two middle clocks may serve as the median.
        low, high = offsets[(len(offsets) - 1) // 2], offsets[len(offsets) // 2]
        limit_ms = DRIFT_MS_MAX + SLACK_MS
        for sample in self._last_samples:
            if not low - limit_ms <= sample.corrected_offset_ms <= high + limit_ms:
                raise self.fail(
                    f"at the end {sample.node} uses a time that is {sample.corrected_offset_ms} ms"
                    f" ahead, corrected by {sample.correction_ms}; the clocks of all are {offsets} ms ahead"
                )

    def _no_quorum_violation(self, node: str, event: Event) -> Violation:
        return self.fail(f"{node} adopts the clock of the only node that it hears: {event.fields}")

    def _check_no_jump(self, before: ClockSample, sample: ClockSample, samples: list[ClockSample]) -> None:
        """Check that the time of a corrected node has not jumped while fewer than three nodes could vote."""
        # The node may drop its correction if another node's raw clock has about the same error as its own.
        is_shared = any(
            other.node != sample.node and abs(other.offset_ms - sample.offset_ms) <= JUMP_MS_MAX
            for other in samples
        )
        if not sample.correction_ms and is_shared:
            return
        if abs(sample.corrected_offset_ms - before.corrected_offset_ms) > JUMP_MS_MAX:
            raise self.fail(
                f"{sample.node} was corrected and used a time {before.corrected_offset_ms} ms ahead;"
                f" now it hears {sample.live_count} other nodes and uses one"
                f" {sample.corrected_offset_ms} ms ahead"
            )
