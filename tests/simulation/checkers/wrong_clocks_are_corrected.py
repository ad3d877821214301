"""A node with a wrong wall clock follows the majority, and keeps its correction when peers fail.

A node logs ``clock-wrong`` when it starts to correct its clock, and ``clock-right`` when it drops that
correction. Each node's clock counts as a vote. There are three rules:

1. A node adopts another time only on a quorum of three votes, including its own. It needs no quorum to keep
   an earlier correction, or to cancel a jump of its own clock and so keep the time that it used before.
2. While a corrected node lacks a quorum, its time does not jump. It may, however, drop its correction if
   another node's clock has about the same error, because two such nodes cannot detect it.
3. At the end, when all nodes are connected, each node's time is within the drift limit of the median clock.
"""

from collections import defaultdict
from dataclasses import dataclass
from statistics import median_high, median_low

from kvgossip.config import Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Key
from kvgossip.replica.interface.effects import Event
from tests.simulation.world.checker import Checker, ClockSample, NodeState, Violation
from tests.simulation.world.history import History
from tests.simulation.world.oracle.disk_oracle import DiskOracle
from tests.simulation.world.registers import Register

VOTES_MIN = 3
SLACK_MS = 3_000
"""Allows for one-second ticks on both sides, drift since the last message, and network delay."""
DRIFT_MS_MAX = Tuning().clock_drift_ms_max
"""The drift limit: how far a wall clock may be from the others before it counts as wrong."""
JUMP_MS_MAX = 2 * DRIFT_MS_MAX + SLACK_MS
"""How far a corrected time may move between samples. Drift within the limit logs no event."""


@dataclass(slots=True)
class _Correction:
    """The clock correction of one node since its last start."""

    is_established: bool = False
    """True if the node has logged ``clock-wrong``, and no quorum has found its clock right since."""
    event_without_quorum: Event | None = None
    """For rule 1: a new ``clock-wrong``, after which the next sample must show an unchanged time."""
    time_to_keep: ClockSample | None = None
    """For rule 2: the last sample, if it showed a correction and no quorum has voted since."""


class WrongClocksAreCorrected(Checker):
    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._last_samples: dict[str, ClockSample] = {}
        self._corrections: defaultdict[str, _Correction] = defaultdict(_Correction)

    def on_restarted(self, node: str, rows: dict[Key, Register], clock: NodeClock) -> None:
        self._corrections.pop(node, None)
        self._last_samples.pop(node, None)

    def on_event(self, node: str, event: Event) -> None:
        if event.name not in ("clock-wrong", "clock-right"):
            return
        is_wrong = event.name == "clock-wrong"
        correction = self._corrections[node]
        if _is_quorum(peer_count=int(event.fields["heard"])):
            correction.is_established = is_wrong
            correction.time_to_keep = None
        elif is_wrong:
            is_new = not (correction.is_established or self._oracle.disks[node].has_saved_clock_correction)
            if is_new:
                if node not in self._last_samples:  # it has no earlier time that it could be keeping
                    raise self._no_quorum_violation(node, event)
                correction.event_without_quorum = event
            correction.is_established = True

    def on_clocks_sampled(self, samples: list[ClockSample]) -> None:
        for sample in samples:
            self._check_no_time_adopted(sample)
            self._check_correction_kept(sample, samples)
            self._corrections[sample.node].time_to_keep = sample if sample.correction_ms else None
        self._last_samples = {sample.node: sample for sample in samples}
        for correction in self._corrections.values():
            correction.event_without_quorum = None

    def _check_no_time_adopted(self, sample: ClockSample) -> None:
        """Check rule 1."""
        event = self._corrections[sample.node].event_without_quorum
        if event is not None and _has_jumped(self._last_samples[sample.node], sample):
            raise self._no_quorum_violation(sample.node, event)

    def _check_correction_kept(self, sample: ClockSample, samples: list[ClockSample]) -> None:
        """Check rule 2."""
        before = self._corrections[sample.node].time_to_keep
        if before is None or _is_quorum(peer_count=sample.live_count):
            return
        is_error_shared = any(
            other.node != sample.node and abs(other.offset_ms - sample.offset_ms) <= JUMP_MS_MAX
            for other in samples
        )
        if not sample.correction_ms and is_error_shared:
            return
        if _has_jumped(before, sample):
            raise self.fail(
                f"{sample.node} was corrected and used a time {before.corrected_offset_ms} ms ahead;"
                f" now it hears {sample.live_count} other nodes and uses one"
                f" {sample.corrected_offset_ms} ms ahead"
            )

    def on_settled(self, states: list[NodeState]) -> None:
        """Check rule 3."""
        offsets = sorted(sample.offset_ms for sample in self._last_samples.values())
        if len(offsets) < VOTES_MIN:
            return
        # With an even number of nodes, either of the two middle clocks may serve as the median.
        low, high = median_low(offsets), median_high(offsets)
        limit_ms = DRIFT_MS_MAX + SLACK_MS
        for sample in self._last_samples.values():
            if not low - limit_ms <= sample.corrected_offset_ms <= high + limit_ms:
                raise self.fail(
                    f"at the end {sample.node} uses a time that is {sample.corrected_offset_ms} ms"
                    f" ahead, corrected by {sample.correction_ms}; the clocks of all are {offsets} ms ahead"
                )

    def _no_quorum_violation(self, node: str, event: Event) -> Violation:
        return self.fail(f"{node} adopts the clock of the only node that it hears: {event.fields}")


def _is_quorum(*, peer_count: int) -> bool:
    return peer_count + 1 >= VOTES_MIN  # the node itself votes too


def _has_jumped(before: ClockSample, after: ClockSample) -> bool:
    return abs(after.corrected_offset_ms - before.corrected_offset_ms) > JUMP_MS_MAX
