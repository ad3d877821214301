"""Runs a seed of an experiment of this folder by its name."""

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
    """Run one seed of an experiment. Returns what was broken."""
    try:
        EXPERIMENTS[name](seed)
    except Violation as violation:
        return violation
    except AssertionError as error:
        return Violation("Invariants", str(error))
    return None
