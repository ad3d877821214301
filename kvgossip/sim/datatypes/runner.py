"""Looks up a data type experiment by name and runs it with one seed."""

from collections.abc import Callable

from kvgossip.sim.datatypes import late_updates, partition_cases, ranges, reference_model, stale_rejoin
from kvgossip.sim.world.checker import Violation

EXPERIMENTS: dict[str, Callable[[int], int]] = {
    "one_server": reference_model.run,
    "two_sides": partition_cases.run,
    "late_news": late_updates.run,
    "comebacks": stale_rejoin.run,
    "ranges": ranges.run,
}


def run(name: str, seed: int) -> Violation | None:
    """Run one seed of an experiment, and return the violation if there is one."""
    try:
        EXPERIMENTS[name](seed)
    except Violation as violation:
        return violation
    except AssertionError as error:
        return Violation("Invariants", str(error))
    return None
