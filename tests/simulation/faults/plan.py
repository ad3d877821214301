"""The fault schedule of a run. The seed determines each fault's kind, time, duration and target.

This is swarm testing (Groce, Zhang, Eide, Chen, Regehr 2012): each run enables only a few kinds of fault,
because some kinds mask others. Each kind is active in a few time windows, and all remaining faults are healed
together at the end. Each window has its own random generator, so removing one (``shrink.py``) does not
change the others. ``world/fault.py`` describes the kinds of fault.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random

from kvgossip.lab.sim.scheduler import MS, SECOND, Action
from tests.simulation.faults.absences import ABSENCE_US, FIRST_ABSENCE_US, OVERLAP_US, Absences
from tests.simulation.faults.bursts import WORKLOAD_US, Burst
from tests.simulation.faults.network import NetworkFaults
from tests.simulation.faults.nodes import NodeFaults
from tests.simulation.faults.operator import Operator
from tests.simulation.faults.operator_faults import OperatorFaults
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.fault import Fault

WINDOWS = (2, 5)
"""The number of windows per kind of fault, as a half-open range."""
OPERATOR_WINDOWS = (1, 3)
"""The number of windows for operator faults, which are rarer."""
WINDOW_US = (300 * MS, 4 * SECOND)
LONG_WINDOW_US = (10 * SECOND, 60 * SECOND)
LONG_SHARE = 0.15
FORGET_WINDOW_US = (30 * SECOND, 90 * SECOND)
"""Long enough for a node to be marked down, and for the others to collect later tombstones."""

NETWORK_FAULTS = (
    Fault.LOSS,
    Fault.DELAY,
    Fault.DUPLICATION,
    Fault.REORDER,
    Fault.REPLAY,
    Fault.NARROW_LINK,
    Fault.PARTITION,
    Fault.ISOLATE,
    Fault.ONE_WAY,
    Fault.BRIDGE,
    Fault.FLAP,
    Fault.FUTURE_VERSION,
    Fault.POISON,
)
NODE_FAULTS = (
    Fault.CRASH,
    Fault.POWER_LOSS,
    Fault.MASS_RESTART,
    Fault.COMMIT_REFUSED,
    Fault.DISK_FULL,
    Fault.OUTCOME_UNKNOWN,
    Fault.SLOW_DISK,
    Fault.CLOCK_JUMP,
    Fault.CLOCK_FAR,
    Fault.CLOCK_DRIFT,
    Fault.FREEZE,
)
OPERATOR_FAULTS = (Fault.WIPE, Fault.RESTORE, Fault.CLONE, Fault.ADDRESS_TAKEOVER, Fault.LEAVE, Fault.JOIN)
GC_FAULTS = (Fault.DAMAGE, Fault.FORGET)
"""Faults after which nodes must tell missing data from data that was deleted and collected."""
GC_FAULT_SHARE = 0.4
SECOND_CLUSTER_SHARE = 0.15

Injector = Callable[[Random, int], Action | None]


def draw_kinds(rng: Random) -> list[Fault]:
    return [
        *rng.sample(NETWORK_FAULTS, rng.randrange(2, 5)),
        *rng.sample(NODE_FAULTS, rng.randrange(2, 5)),
        *rng.sample(OPERATOR_FAULTS, rng.choice((0, 1, 1, 2))),
    ]


def draw_gc_fault(rng: Random) -> list[Fault]:
    return [rng.choice(GC_FAULTS)] if rng.random() < GC_FAULT_SHARE else []


def draw_cluster_fault(rng: Random) -> list[Fault]:
    return [Fault.BETWEEN_CLUSTERS] if rng.random() < SECOND_CLUSTER_SHARE else []


@dataclass(frozen=True, slots=True)
class Window:
    number: int
    kind: Fault
    at_us: int
    duration_us: int


def draw_windows(rng: Random, kinds: Sequence[Fault], bursts: Sequence[Burst]) -> tuple[Window, ...]:
    """Draw the windows of each kind. The first is in the first burst, so that every kind occurs."""
    windows: list[Window] = []
    for kind in kinds:
        is_rare = kind in (*OPERATOR_FAULTS, *GC_FAULTS, Fault.BETWEEN_CLUSTERS)
        window_count = rng.randrange(*(OPERATOR_WINDOWS if is_rare else WINDOWS))
        for index in range(window_count):
            burst = bursts[0] if index == 0 else rng.choice(bursts)
            at_us = rng.randrange(burst.start_us, burst.end_us)
            windows.append(Window(len(windows), kind, at_us, _draw_duration_us(rng, kind)))
    return tuple(windows)


def _draw_duration_us(rng: Random, kind: Fault) -> int:
    is_long = rng.random() < LONG_SHARE
    if kind is Fault.FORGET:
        return rng.randrange(*FORGET_WINDOW_US)
    if is_long or kind in (Fault.CLOCK_FAR, Fault.BETWEEN_CLUSTERS):
        return rng.randrange(*LONG_WINDOW_US)
    return rng.randrange(*WINDOW_US)


def draw_hub_window(rng: Random, number: int, bursts: Sequence[Burst]) -> Window:
    """Draw a window that blocks the links between branches, from the start or the first burst to the end."""
    at_us = rng.choice((0, rng.randrange(bursts[0].start_us, bursts[0].end_us)))
    return Window(number, Fault.HUB, at_us, WORKLOAD_US)


def draw_absence_windows(rng: Random, first_number: int) -> tuple[Window, ...]:
    """Draw windows that each overlap the next, up to the end of the workload."""
    windows: list[Window] = []
    at_us = FIRST_ABSENCE_US
    while at_us < WORKLOAD_US:
        duration_us = rng.randrange(*ABSENCE_US)
        windows.append(Window(first_number + len(windows), Fault.ABSENCE, at_us, duration_us))
        at_us += duration_us - rng.randrange(*OVERLAP_US)
    return tuple(windows)


class FaultPlan:
    def __init__(
        self,
        cluster: Cluster,
        operator: Operator,
        windows: Sequence[Window],
        make_rng: Callable[[str], Random],
    ) -> None:
        self._cluster = cluster
        self._windows = windows
        self._make_rng = make_rng
        self._undo_actions: dict[int, Action] = {}
        self._is_stopped = False
        network = NetworkFaults(cluster, self.is_stopped)
        self._injectors: dict[Fault, Injector] = {
            **network.injectors,
            Fault.ABSENCE: Absences(cluster, network).inject,
            **NodeFaults(cluster, self.is_stopped).injectors,
            **OperatorFaults(cluster, operator, network, self.is_stopped).injectors,
        }

    def schedule(self) -> None:
        for window in self._windows:
            self._cluster.scheduler.at(window.at_us, partial(self._begin, window))

    def heal(self) -> None:
        """End all faults, begin no more, and start all nodes."""
        self._is_stopped = True
        for number in sorted(self._undo_actions):
            self._end(number)
        for node in self._cluster.nodes:
            self._cluster.start(node)

    def is_stopped(self) -> bool:
        return self._is_stopped

    def _begin(self, window: Window) -> None:
        if self._is_stopped:
            return
        now_us, number = self._cluster.scheduler.now_us, window.number
        rng = self._make_rng(f"window {number}")
        self._cluster.trace.record(now_us, "faults", f"begin {number} {window.kind.value}")
        undo = self._injectors[window.kind](rng, window.duration_us)
        if undo is not None:
            self._undo_actions[number] = undo
            self._cluster.scheduler.after(window.duration_us, partial(self._end, number))

    def _end(self, number: int) -> None:
        undo = self._undo_actions.pop(number, None)
        if undo is not None:
            self._cluster.trace.record(self._cluster.scheduler.now_us, "faults", f"end {number}")
            undo()
