"""A breadth-first search of all histories of three nodes, up to a number of steps.

Nothing is delivered unless a step does it, so every partition and every order of delivery is among the
histories. States that differ only in the order of the nodes count as one.
"""

from collections import Counter
from functools import partial
from typing import NamedTuple

from tests.security.histories.machine import Machine
from tests.security.histories.promises import Cluster, Command, Member
from tests.security.histories.steps import World, heal, step_of, successors, take


class Scenario(NamedTuple):
    files: tuple[str, str, str]
    """The file of each node, or an empty string for none."""
    prefix: tuple[str, ...]
    """The steps that lead to the first state, named as in the report of a violation."""
    steps: tuple[str, ...]
    depths: tuple[int, int, int]
    """For the quick, the slow and the nightly tier."""
    last_steps: tuple[str, ...] = ()
    """If given, every history ends with one of these, which does not count toward the depth."""
    clusters: tuple[int, int, int] = (0, 0, 0)


class Outcome(NamedTuple):
    state_count: int
    step_count: int
    violation: str | None


def search(machine: Machine, scenario: Scenario, depth: int, checkers: dict[type, list]) -> Outcome:
    """Return the counts, and a shortest history that breaks a promise, if there is one."""
    nodes = zip(scenario.files, scenario.clusters, strict=True)
    world = World(
        tuple(Member(machine.apply(None, "start", file, cluster), cluster) for file, cluster in nodes)
    )
    for name in scenario.prefix:
        world = take(machine, world, name)
    frontier, seen, checked, step_count = [(world, scenario.prefix)], set(), set(), 0
    for level in range(depth + bool(scenario.last_steps)):
        steps = scenario.steps * (level < depth) + scenario.last_steps
        frontier, current = [], frontier
        for world, history in current:
            for name, after, command in successors(machine, world, steps):
                step_count += 1
                subjects: list[Member | Command | Cluster] = [command] if command else []
                key = (frozenset(Counter(after.members).items()), after[1:])
                is_last = step_of(name) in scenario.last_steps
                if (key, is_last) not in seen:
                    seen.add((key, is_last))
                    if not is_last:
                        frontier.append((after, (*history, name)))
                    subjects += [member for member in after.members if member not in checked]
                    subjects.append(Cluster(after.members, after.retired, partial(heal, machine, after)))
                    checked.update(after.members)
                for subject in subjects:
                    for checker in checkers[type(subject)]:
                        if not checker(subject):
                            violation = f"{checker.__name__}: {', '.join((*history, name))}"
                            return Outcome(len(seen), step_count, violation)
    return Outcome(len(seen), step_count, None)
