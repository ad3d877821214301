"""Single faults in zones whose writers have the same fan-out as the others. The ring must miss no node."""

from collections.abc import Callable
from functools import partial

from kvgossip.config import Tuning
from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Kind, make_key
from kvgossip.wire import messages
from tests.simulation.checkers.dissemination import REPAIR_US_MAX, ValuesArriveOnce
from tests.simulation.experiments.harness import SEED_COUNT
from tests.simulation.spread import single_faults
from tests.simulation.spread.single_faults import Scenario
from tests.simulation.swim.experiments import Metrics
from tests.simulation.world.checker import Violation
from tests.simulation.world.node import SimNode

LOSSES = (0.1, 0.3, 0.6)
CONTENDED_ROUNDS = (200, 20)
"""For even and odd seeds. With 200, a key has more overwritten writes than its lineage can hold."""
CONTENDED_GAPS_MS = (1, 5, 30)
MEDIUM_BYTES = 5_000
CONTENDED_BYTES = (10, 10, MEDIUM_BYTES)
SMALL_BATCHES = Tuning(batch_bytes_max=4 << 10, inline_bytes_max=4 << 10)
"""With these limits, a value of ``MEDIUM_BYTES`` is a single-key rumor, which is cheap to simulate."""


def healthy_ring(scenario: Scenario) -> None:
    """Nothing fails, so no value may be sent twice."""
    scenario.cluster.checkers.append(ValuesArriveOnce(scenario.cluster, scenario.writer.tuning.fanout))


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


def mute_member_large_values(scenario: Scenario) -> None:
    mute_member(scenario)
    single_faults.large_values(scenario)


def contended_key(seed: int, *, is_large: bool = False) -> Metrics:
    """Nodes overwrite each other's writes, and every node clock must cover all of them, even the losers.

    Sessions and ``copies`` wait for that. Raises ``Violation``.
    """
    scenario = Scenario(seed, SMALL_BATCHES if is_large else Tuning())
    harness, rng = scenario.harness, scenario.rng
    key = make_key(rng.choice((Kind.KV, Kind.KV, Kind.MV)), b"contended")
    gap_ms = rng.choice(CONTENDED_GAPS_MS)
    value_bytes = MEDIUM_BYTES if is_large else rng.choice(CONTENDED_BYTES)
    round_count = CONTENDED_ROUNDS[seed % 2] if key[0] == Kind.KV else min(CONTENDED_ROUNDS)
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


_FAULTS = {
    "healthy_ring": healthy_ring,
    "dead_member": dead_member,
    "frozen_member": frozen_member,
    "hung_member": hung_member,
    "lossy_member": lossy_member,
    "mute_member": mute_member,
    "mute_member_large_values": mute_member_large_values,
    "ring_dead_writer": single_faults.dead_writer,
    "ring_lost_frames": single_faults.lost_frames,
    "ring_stale_view": single_faults.stale_view,
    "ring_large_values": single_faults.large_values,
}
EXPERIMENTS: dict[str, Callable[[int], Metrics]] = {
    **{name: partial(single_faults.run, fault) for name, fault in _FAULTS.items()},
    "contended_key": contended_key,
    "contended_large_key": partial(contended_key, is_large=True),
}


def _choose_victim(scenario: Scenario) -> SimNode:
    victim = scenario.rng.choice([node for node in scenario.zone[SEED_COUNT:] if node is not scenario.writer])
    scenario.checker.unhealthy.add(victim.name)
    return victim
