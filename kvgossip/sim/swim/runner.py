"""Runs a seed of an experiment by its name."""

from dataclasses import dataclass

from kvgossip.sim.swim import bounds, experiments
from kvgossip.sim.swim.experiments import Experiment, Figures
from kvgossip.sim.world.checker import Violation

EXPERIMENTS: dict[str, Experiment] = {
    experiment.__name__: experiment
    for experiment in (
        experiments.loss,
        experiments.crash,
        experiments.freeze,
        experiments.partition,
        experiments.hearsay,
        experiments.rejoin,
        experiments.join,
        experiments.zones,
        bounds.flap,
        bounds.one_way,
        bounds.churn,
        bounds.traffic,
        bounds.busy,
        bounds.mass_join,
    )
}


@dataclass(frozen=True, slots=True)
class Outcome:
    """One seed of one experiment. ``violation`` is None if every promise held."""

    seed: int
    figures: Figures
    violation: Violation | None


def run(name: str, seed: int, **sizes: int) -> Outcome:
    """Run one seed of an experiment. ``sizes``: its parameters, such as ``nodes``."""
    try:
        return Outcome(seed, EXPERIMENTS[name](seed, **sizes), None)
    except Violation as violation:
        return Outcome(seed, {}, violation)
