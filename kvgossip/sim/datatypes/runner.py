"""Runs a seed of an experiment of this folder by its name."""

from collections.abc import Callable

from kvgossip.sim.datatypes import late_updates as late_news
from kvgossip.sim.datatypes import partition_cases as two_sides
from kvgossip.sim.datatypes import ranges
from kvgossip.sim.datatypes import reference_model as one_server
from kvgossip.sim.datatypes import stale_rejoin as comebacks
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
