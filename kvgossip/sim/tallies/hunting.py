"""Runs the experiments of this folder by name: a single seed, or seeds until a mutant is caught."""

import json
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


def hunt(name: str, seeds: int) -> None:
    """Run seeds from 0 to the first broken promise; print a line of JSON, as ``mutation.hunt`` does."""
    for seed in range(seeds):
        violation = run(name, seed)
        if violation is not None:
            print(json.dumps([seed, violation.promise]))
            return
    print(json.dumps([seeds, None]))
