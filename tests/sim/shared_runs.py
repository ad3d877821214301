"""Simulations that several tests examine. Runs are deterministic, so a process needs each only once."""

from functools import cache

from tests.simulation.case import Case, Report
from tests.simulation.run import run_case


@cache
def run_once(case: Case) -> Report:
    """Do not call this while the simulator or the core is patched: other tests would get that report."""
    return run_case(case)


def small_case(seed: int) -> Case:
    """Return the case of ``simulation check --windows none --clients 0 --writes 5``."""
    return Case(seed, windows=(), clients=(0,), writes_each=5)
