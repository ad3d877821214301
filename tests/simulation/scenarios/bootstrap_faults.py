"""Scenarios in which bootstrapping nodes could wrongly conclude that they have all the data.

Each needs a sequence of faults that ``simulation check`` seldom produces. ``WholeBeforeServing`` runs
throughout, and all nodes must eventually complete their bootstrap. A *site* is a group of nodes, such as a
data center.
"""

from collections.abc import Callable, Sequence

from kvgossip.config import Tuning
from kvgossip.replica.bootstrap.bootstrap_peers import SOURCE_TIMEOUT_MS
from tests.simulation.checkers.absence import AbsenceIsKnown
from tests.simulation.checkers.bootstrap import WholeBeforeServing
from tests.simulation.experiments.harness import Harness
from tests.simulation.faults.operator import Operator
from tests.simulation.world.checker import Violation
from tests.simulation.world.node import SimNode

KEY_COUNT = 60
WAIT_MS_MAX = 120_000
SLOW_BOOTSTRAP = Tuning(batch_rows_max=4, exchange_requests_max=1)
"""Tiny batches, one at a time, so that a partition can interrupt the copy."""


def run(scenario: Callable[[Harness], None], seed: int) -> None:
    """Run ``scenario`` on an established site that has data. Raises ``Violation``."""
    count = 1 + seed % 3
    harness = Harness(
        count,
        seed,
        SLOW_BOOTSTRAP,
        zones=["old"] * count if seed % 2 else (),
        checkers=[WholeBeforeServing, AbsenceIsKnown],
    )
    for number in range(KEY_COUNT):
        harness.write(harness.nodes[0], f"old/{number}")
    harness.run(2_000)
    scenario(harness)
    harness.cluster.check_invariants()


def new_site(harness: Harness) -> None:
    """A new site that does not wait for its seeds accepts a write. Its link comes up, and fails again."""
    old, new = _add_site(harness, awaits_silent_seeds=False)
    heal = harness.partition(old, new)
    harness.run(4_000)
    harness.write(harness.rng.choice(new), "heartbeat")
    harness.run(1_000)
    harness.network.quality.loss = harness.rng.choice((0.0, 0.2))
    heal()
    _wait(harness, old, lambda: new[0].running.peers.local_cluster.has_joined_since_startup)
    harness.run(harness.rng.randrange(20))
    heal = harness.partition(old, new)
    harness.run(harness.rng.choice((5_000, 2 * SOURCE_TIMEOUT_MS)))
    heal()
    harness.network.quality.loss = 0.0
    _wait(harness, old, lambda: _are_complete(harness.nodes))


def silent_seed(harness: Harness) -> None:
    """A new site starts before its link comes up. Only its first node has a seed in the old site."""
    old, new = _add_site(harness)
    heal = harness.partition(old, new)
    harness.run(2 * SOURCE_TIMEOUT_MS)
    if not all(node.is_bootstrapping for node in new):  # the checker knows only each node's own contacts
        raise Violation("AbsenceIsKnown", "a node of the new site serves without having reached the old one")
    heal()
    _wait(harness, old, lambda: _are_complete(harness.nodes))


def lost_rows(harness: Harness) -> None:
    """A node loses half of its rows, and restarts while it is cut off."""
    old, new = _add_site(harness)
    _wait(harness, old, lambda: _are_complete(harness.nodes))
    harness.run(2_000)
    damaged = harness.rng.choice(new)
    heal = harness.partition([damaged], [node for node in harness.nodes if node is not damaged])
    operator = Operator(harness.cluster, lambda view: harness.make_node(len(harness.nodes), (), view=view))
    operator.damage(damaged, harness.rng, 0.5)
    harness.cluster.start(damaged)
    harness.run(2 * SOURCE_TIMEOUT_MS)
    heal()
    _wait(harness, old, lambda: _are_complete(harness.nodes))


def restart(harness: Harness) -> None:
    """The link fails after the handshake, and the new nodes restart while they know only each other."""
    old, new = _add_site(harness)
    _wait(harness, old, lambda: new[0].running.peers.local_cluster.has_joined_since_startup)
    heal = harness.partition(old, new)
    harness.run(5_000)
    for node in new[harness.rng.randrange(2) :]:
        harness.cluster.crash(node, is_power_loss=harness.rng.random() < 0.5)
        harness.cluster.start(node)
    harness.run(2 * SOURCE_TIMEOUT_MS)
    heal()
    _wait(harness, old, lambda: _are_complete(harness.nodes))


def _add_site(harness: Harness, *, awaits_silent_seeds: bool = True) -> tuple[list[SimNode], list[SimNode]]:
    """Start new nodes, each with the previous node as its only seed. Return the old and the new nodes."""
    old = list(harness.nodes)
    for _ in range(harness.rng.randrange(2, 4)):
        node = harness.add_node(len(harness.nodes), [harness.nodes[-1].address], "new" if old[0].zone else "")
        node.awaits_silent_seeds = awaits_silent_seeds
        harness.cluster.start(node)
    return old, harness.nodes[len(old) :]


def _are_complete(nodes: Sequence[SimNode]) -> bool:
    is_incomplete = any(node.running.bootstrap.is_incomplete for node in nodes)
    return not is_incomplete and len({node.disk.store.tree.root.sum for node in nodes}) == 1


def _wait(harness: Harness, old: Sequence[SimNode], is_done: Callable[[], bool]) -> None:
    """Run until ``is_done``, checking that the ``old`` nodes never consider themselves incomplete."""

    def check() -> bool:
        if any(node.running.bootstrap.is_incomplete for node in old):
            raise Violation("AvailableAlone", "the established site waits for the new one")
        return is_done()

    if harness.wait(check, WAIT_MS_MAX, step_ms=1) is None:
        raise Violation("Convergence", "the new site did not complete its copy")
