"""Runs a seed of an experiment of this folder by its name."""

from collections.abc import Callable

from kvgossip.sim.tallies import comebacks, late_news, one_server, ranges, two_sides
from kvgossip.sim.world.checker import Violation

EXPERIMENTS: dict[str, Callable[[int], int]] = {
    "one_server": one_server.run,
    "two_sides": two_sides.run,
    "late_news": late_news.run,
    "comebacks": comebacks.run,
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
