"""Looks up a membership experiment by name and runs it with one seed."""

from dataclasses import dataclass

from kvgossip.sim.swim import bounds, experiments
from kvgossip.sim.swim.experiments import Experiment, Metrics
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
class ExperimentOutcome:
    """The result of one seed. ``violation`` is None if all invariants held."""

    seed: int
    metrics: Metrics
    violation: Violation | None


def run(name: str, seed: int, **sizes: int) -> ExperimentOutcome:
    """Run one seed of an experiment. ``sizes``: its parameters, such as ``nodes``."""
    try:
        return ExperimentOutcome(seed, EXPERIMENTS[name](seed, **sizes), None)
    except Violation as violation:
        return ExperimentOutcome(seed, {}, violation)
