"""Resets a counter with a PUT or DELETE while a partitioned node keeps incrementing it.

For example, B adds 5, A deletes the counter, and B adds 2 without having seen the delete. The result must be
2. No key has a TTL, so ``ChangesAddUp`` is the only judge. In ``simulation check``, ``TtlsHold`` usually
notices a wrong total first, because it also checks during the run.
"""

from functools import partial

from tests.simulation.checkers.counter_semantics import ChangesAddUp
from tests.simulation.clients.counter_clients import COUNTER_KEYS, FIELDS, submit_recorded
from tests.simulation.experiments.harness import Harness
from tests.simulation.world.history import Op
from tests.simulation.world.node import SimNode

NODE_COUNT = 3
REPLICATION_MS = 100
HEAL_MS = 30_000


def run(seed: int) -> None:
    """Run one seed, which selects the key, the kind of reset and the amounts. Raises ``Violation``."""
    harness = Harness(NODE_COUNT, seed, checkers=[ChangesAddUp])
    cluster, rng = harness.cluster, harness.rng
    key = rng.choice((*COUNTER_KEYS, *FIELDS))

    def submit(node: SimNode, op: Op) -> None:
        cluster.feed(node, partial(submit_recorded, cluster, node, key, op, rng.randint(1, 1_000)))
        harness.run(REPLICATION_MS)

    for node in harness.nodes:
        submit(node, Op.INCREMENT)
    isolated, *others = harness.nodes
    heal = harness.partition([isolated], others)
    submit(rng.choice(others), rng.choice((Op.PUT, Op.DELETE)))
    submit(isolated, Op.INCREMENT)
    heal()
    harness.run(HEAL_MS)
    for checker in cluster.checkers:
        checker.on_settled(cluster.states())
