"""Scenarios in which new nodes could mistake their copy for a complete one.

Each needs a sequence of faults that the random schedules of ``sim check`` seldom produce. The seed draws the
number of nodes, their zones and the timing. ``WholeBeforeServing`` judges, and all nodes must end complete.
"""

from collections.abc import Callable, Sequence

from kvgossip.config import Tuning
from kvgossip.node.lifecycle.bootstrap import GIVEN_UP_MS
from kvgossip.sim.checkers.bootstrap import WholeBeforeServing
from kvgossip.sim.experiments.harness import Lab
from kvgossip.sim.world.checker import Violation
from kvgossip.sim.world.node import SimNode

KEY_COUNT = 60
WAIT_MS_MAX = 120_000
SLOW_COPY = Tuning(batch_rows_max=4, exchange_requests_max=1)


def run(name: str, seed: int) -> Violation | None:
    """Run one seed of a scenario, and return the violation if there is one."""
    count = 1 + seed % 3
    lab = Lab(
        count, seed, SLOW_COPY, zones=["old"] * count if seed % 2 else (), checkers=[WholeBeforeServing]
    )
    try:
        for number in range(KEY_COUNT):
            lab.write(lab.nodes[0], f"old/{number}")
        lab.run(2_000)
        EXPERIMENTS[name](lab)
        lab.cluster.check_invariants()
    except Violation as violation:
        return violation
    except AssertionError as error:
        return Violation("Invariants", str(error))
    return None


def _new_site(lab: Lab) -> None:
    """A site takes a write before its link opens. The link then fails again for a while."""
    old, new = _add_site(lab)
    mend = lab.cut(old, new)
    lab.run(4_000)
    lab.write(lab.rng.choice(new), "heartbeat")
    lab.run(1_000)
    lab.network.quality.loss = lab.rng.choice((0.0, 0.2))
    mend()
    _wait(lab, old, lambda: new[0].running.has_joined_data)
    lab.run(lab.rng.randrange(20))
    mend = lab.cut(old, new)
    lab.run(lab.rng.choice((5_000, 2 * GIVEN_UP_MS)))
    mend()
    lab.network.quality.loss = 0.0
    _wait(lab, old, lambda: _are_complete(lab.nodes))


def _restart(lab: Lab) -> None:
    """The link fails after its first Hello, and the new nodes restart while they know only each other."""
    old, new = _add_site(lab)
    _wait(lab, old, lambda: new[0].running.has_joined_data)
    mend = lab.cut(old, new)
    lab.run(5_000)
    for node in new[lab.rng.randrange(2) :]:
        lab.cluster.crash(node, is_power_loss=lab.rng.random() < 0.5)
        lab.cluster.start(node)
    lab.run(2 * GIVEN_UP_MS)
    mend()
    _wait(lab, old, lambda: _are_complete(lab.nodes))


EXPERIMENTS: dict[str, Callable[[Lab], None]] = {"new_site": _new_site, "restart": _restart}


def _add_site(lab: Lab) -> tuple[list[SimNode], list[SimNode]]:
    """Start new nodes, each with the previous node as its only seed. Return the old and the new nodes."""
    old = list(lab.nodes)
    for _ in range(lab.rng.randrange(2, 4)):
        lab.cluster.start(lab.add_node(len(lab.nodes), [lab.nodes[-1].address], "new" if old[0].zone else ""))
    return old, lab.nodes[len(old) :]


def _are_complete(nodes: Sequence[SimNode]) -> bool:
    is_incomplete = any(node.running.is_incomplete for node in nodes)
    return not is_incomplete and len({node.disk.store.tree.root.sum for node in nodes}) == 1


def _wait(lab: Lab, old: Sequence[SimNode], is_done: Callable[[], bool]) -> None:
    def check() -> bool:
        if any(node.running.is_incomplete for node in old):
            raise Violation("AvailableAlone", "the established site waits for the new one")
        return is_done()

    if lab.wait(check, WAIT_MS_MAX, step_ms=1) is None:
        raise Violation("Convergence", "the new site did not complete its copy")
