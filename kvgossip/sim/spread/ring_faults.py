"""The scenarios of ``single_faults.py`` for the mechanism ``rumors``, in which the ring must miss no node."""

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Kind, make_key
from kvgossip.sim.checkers.dissemination import REPAIR_US_MAX
from kvgossip.sim.experiments.harness import SEED_COUNT
from kvgossip.sim.spread.single_faults import Scenario
from kvgossip.sim.swim.experiments import Metrics
from kvgossip.sim.world.checker import Violation
from kvgossip.sim.world.node import SimNode
from kvgossip.sim.world.scheduler import MS, SECOND
from kvgossip.wire import messages

LOSSES = (0.1, 0.3, 0.6)
CONTENDED_ROUNDS = (20, 200)
"""With the larger number, a key has more overwritten writes than its lineage can hold."""
CONTENDED_GAPS_MS = (1, 5, 30)
CONTENDED_BYTES = (10, 10, 5_000)
"""The largest value is only offered."""


def healthy_ring(scenario: Scenario) -> None:
    """Nothing fails."""


def dead_member(scenario: Scenario) -> None:
    """A node dies after it has acknowledged a write, before it has passed it on."""
    scenario.crash_after(_choose_victim(scenario), 0)


def frozen_member(scenario: Scenario) -> None:
    scenario.cluster.freeze(_choose_victim(scenario))


def hung_member(scenario: Scenario) -> None:
    _choose_victim(scenario).disk.sync_us = (60 * SECOND, 61 * SECOND)


def lossy_member(scenario: Scenario) -> None:
    """A node loses some of the frames that it sends and receives."""
    victim, loss = _choose_victim(scenario), scenario.rng.choice(LOSSES)
    scenario.passes = lambda source, target, _: (
        victim.address not in (source, target) or scenario.rng.random() >= loss
    )


def mute_member(scenario: Scenario) -> None:
    """A node acknowledges every write, but all of its own pushes are lost."""
    victim = _choose_victim(scenario)

    def passes(source: Address, _target: Address, message: messages.Message) -> bool:
        return source != victim.address or not isinstance(message, messages.RumorPush)

    scenario.passes = passes


FAULTS = (healthy_ring, dead_member, frozen_member, hung_member, lossy_member, mute_member)


def contended_key(seed: int) -> Metrics:
    """Nodes overwrite each other's writes, and every node clock must cover all of them, even the losers.

    Sessions and ``copies`` wait for that. Raises ``Violation``.
    """
    scenario = Scenario(seed, uses_ring=True)
    harness, rng = scenario.harness, scenario.rng
    key = make_key(rng.choice((Kind.KV, Kind.KV, Kind.MV)), b"contended")
    gap_ms, value_bytes = rng.choice(CONTENDED_GAPS_MS), rng.choice(CONTENDED_BYTES)
    round_count = rng.choice(CONTENDED_ROUNDS) if key[0] == Kind.KV else CONTENDED_ROUNDS[0]
    for number in range(round_count):
        for node in rng.sample(harness.nodes, 2):
            value = Value(b"%d %s" % (number, node.name.encode()) + bytes(value_bytes))
            scenario.cluster.requests.write(node, key, value, None, lambda _: None)
        harness.run(gap_ms)
    harness.run(REPAIR_US_MAX // MS)
    for node in harness.nodes:
        if missing := scenario.cluster.oracle.missing(node.running.status().clock):
            raise Violation("DotsReachAll", f"the clock of {node.name} still lacks {missing}")
    scenario.cluster.check_components()
    return {"versions": 2 * round_count}


def _choose_victim(scenario: Scenario) -> SimNode:
    victim = scenario.rng.choice([node for node in scenario.zone[SEED_COUNT:] if node is not scenario.writer])
    scenario.checker.unhealthy.add(victim.name)
    return victim
