"""The input and output of a cluster simulation: the case to run, and the report on it."""

from dataclasses import dataclass

from tests.simulation.faults.plan import Window
from tests.simulation.world.checker import Violation
from tests.simulation.world.fault import Fault


@dataclass(frozen=True, slots=True)
class Case:
    """A seed, optionally reduced to fewer faults, clients or writes in order to study a failure.

    A field that is None takes the value that the seed draws. Clients and windows are selected by number.
    """

    seed: int
    windows: tuple[int, ...] | None = None
    clients: tuple[int, ...] | None = None
    writes_each: int | None = None
    nodes: int | None = None
    zones: int | None = None
    """How many zones the run starts with; 0 for none."""
    has_history: bool = False
    is_pinned: bool = False
    """True runs the seed as when the seeds of mutants were recorded: with the mechanism ``log``, and
    without reads with ``copies``, checks during the workload, overlapping absences, vitals, large zones,
    ``handle_reconnected`` and the final histories in new clusters."""


@dataclass(frozen=True, slots=True)
class Report:
    """The statistics and result of a run. ``violation`` is None if all invariants held.

    The field names are JSON keys in saved sweeps (``sweeps.py``).
    """

    case: Case
    windows: tuple[Window, ...]
    client_count: int
    writes_each: int
    node_count: int
    """Includes the nodes that joined during the run."""
    key_count: int
    operation_count: int
    conditional_count: int
    read_count: int
    concurrent_count: int
    """Acknowledged writes whose node had not seen some other acknowledged write of the key."""
    covering_delete_count: int
    """Acknowledged deletes that covered a live value."""
    alone_count: int
    """Writes acknowledged by nodes that could reach no other node."""
    erased_count: int
    """Acknowledged writes that an operator deleted with the last disk that held them."""
    broken_exchange_count: int
    injected: dict[Fault, int]
    """How many times each kind of fault took effect."""
    event_count: int
    simulated_s: float
    core_count: int
    """The number of nodes that are healed first, and must converge without the others."""
    core_settled_s: float
    """The time that the core took to converge after it was healed."""
    settled_s: float
    """The time that all nodes took to converge after the final heal."""
    trace: str
    """The hash of all events, which is equal for identical runs."""
    violation: Violation | None
    zone_count: int = 0
    core_reads_s: float | None = None
    """From the heal of the core until its nodes agree on all reads. None in older results."""
    reads_s: float | None = None
    """From the final heal until all nodes agree on all reads."""
    crossings: float | None = None
    """How often a write in steady state crossed into each other zone, on average. None without zones."""
    recorded_count: int = 0
    """Acknowledged writes that the version history was required to record."""
    lost_count: int = 0
    """Writes that lost an LWW conflict, which the version history was required to report."""
    hot_version_count: int = 0
    """Versions of hot keys that reached all nodes within the bound of ``KeysAdvance``."""
    busy_check_count: int = 0
    """Convergence checks that passed with different roots, and that ``ChecksPassTruly`` judged."""
    partial_round_count: int = 0
    """Completed GC rounds that left a member out."""
    missed_horizon_count: int = 0
    """The different outdated GC horizons with which nodes returned in the sixth phase."""
    operator_step_count: int = 0
    """The steps of the operator history that took effect."""
