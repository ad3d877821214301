"""Full cluster simulations with faults, for 28 seeds. ``kvgossip sim check`` runs more."""

import os
import subprocess
import sys
from collections.abc import Sequence
from random import Random

import pytest

from kvgossip.sim.case import Case, Report
from kvgossip.sim.faults.plan import draw_cluster_fault, draw_gc_fault, draw_kinds
from kvgossip.sim.run import run_case, run_seed
from kvgossip.sim.shrink import command
from kvgossip.sim.world.fault import Fault
from kvgossip.sim.world.network import draw_hub_layout
from tests.suites import long

SEEDS = range(28)
QUICK = (16,)
"""The one that `make test` runs. It is short, and has zones."""
WITNESSES: dict[Fault, int] = {
    Fault.LOSS: 7,
    Fault.DELAY: 15,
    Fault.DUPLICATION: 21,
    Fault.REORDER: 21,
    Fault.PARTITION: 8,
    Fault.ONE_WAY: 8,
    Fault.BRIDGE: 23,
    Fault.HUB: 27,
    Fault.FLAP: 15,
    Fault.CRASH: 18,
    Fault.POWER_LOSS: 19,
    Fault.COMMIT_REFUSED: 12,
    Fault.DISK_FULL: 15,
    Fault.OUTCOME_UNKNOWN: 0,
    Fault.SLOW_DISK: 23,
    Fault.CLOCK_JUMP: 2,
    Fault.FREEZE: 10,
    Fault.ISOLATE: 23,
    Fault.REPLAY: 19,
    Fault.NARROW_LINK: 19,
    Fault.FUTURE_VERSION: 12,
    Fault.POISON: 8,
    Fault.CLOCK_FAR: 9,
    Fault.CLOCK_DRIFT: 0,
    Fault.MASS_RESTART: 21,
    Fault.WIPE: 0,
    Fault.RESTORE: 3,
    Fault.CLONE: 0,
    Fault.DAMAGE: 14,
    Fault.FORGET: 10,
    Fault.LEAVE: 4,
    Fault.ADDRESS_TAKEOVER: 16,
    Fault.JOIN: 17,
    Fault.PARTIAL_HEAL: 12,
    Fault.BETWEEN_CLUSTERS: 17,
}
"""For each kind of fault a seed in which it takes effect: a fault that does nothing proves nothing.

If a seed no longer injects its fault, take another one from the output of ``kvgossip sim check``.
"""
LONG = [sorted(set(WITNESSES.values()).difference(QUICK))[first::6] for first in range(6)]
"""The other witnesses, in groups that can run in parallel."""
REST = [seed for seed in SEEDS if seed not in (*QUICK, *WITNESSES.values())]
"""Those that only `make seeds` runs."""


def check_seed(seed: int) -> Report:
    """Run a seed, and check what every seed must do."""
    report = run_seed(seed)
    replay_hint = f"again: {command(report.case)}"
    assert report.violation is None, f"{report.violation}\n{replay_hint}"
    assert 3 <= report.node_count <= 15
    assert report.operation_count >= 500
    assert report.key_count <= 50
    assert report.simulated_s >= 300
    assert report.hot_version_count >= 4
    assert len(report.injected) >= 3, replay_hint
    for fault, witness in WITNESSES.items():
        assert witness != seed or report.injected.get(fault), f"{fault} was not injected; {replay_hint}"
    return report


@pytest.mark.parametrize(
    "seeds",
    [QUICK, *map(long, LONG), *(pytest.param([seed], marks=pytest.mark.seeds) for seed in REST)],
    ids=lambda seeds: "-".join(map(str, seeds)),
)
def test_all_invariants_hold_under_faults_and_after_the_heal(seeds: Sequence[int]) -> None:
    """By chance, a seed may have no concurrent writes or no delete of a live value. One in a group may."""
    reports = [check_seed(seed) for seed in seeds]
    allowed_count = 0 if seeds == QUICK else 1
    assert sum(report.concurrent_count == 0 for report in reports) <= allowed_count
    assert sum(report.covering_delete_count == 0 for report in reports) <= allowed_count


def test_the_seeds_of_the_suite_draw_every_kind_of_fault() -> None:
    drawn = {kind for seed in SEEDS for kind in draw_kinds(Random(f"{seed} kinds"))}
    drawn |= {kind for seed in SEEDS for kind in draw_gc_fault(Random(f"{seed} memory"))}
    drawn |= {kind for seed in SEEDS for kind in draw_cluster_fault(Random(f"{seed} clusters"))}
    drawn |= {Fault.HUB for seed in SEEDS if draw_hub_layout(Random(f"{seed} spokes"))}
    assert drawn | {Fault.PARTIAL_HEAL} == set(Fault) == set(WITNESSES)
    assert set(WITNESSES.values()) <= set(SEEDS)


@pytest.mark.long
def test_trace_does_not_depend_on_the_python_hash_seed() -> None:
    """This finds code that iterates over a set of strings: Python changes their order in each process."""
    code = "from kvgossip.sim import case, run; print(run.run_case(case.Case(3, writes_each=40)).trace)"
    call = [sys.executable, "-c", code]
    traces = set()
    for salt in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": salt, "PYTHONPATH": os.pathsep.join(sys.path)}
        process = subprocess.run(call, env=environment, capture_output=True, text=True, check=True)
        traces.add(process.stdout)
    assert len(traces) == 1
    assert len(traces.pop().strip()) == 32


@pytest.mark.long
def test_different_seeds_give_different_traces() -> None:
    small = [run_case(Case(seed, windows=(), clients=(0,), writes_each=10)) for seed in (9, 20)]
    assert small[0].trace != small[1].trace
