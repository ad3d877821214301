"""Scenarios in which one fault disturbs the plan by which writes spread, and rumors must repair it.

The seed determines the size of the zone, whether a second zone exists, and the victim. Apart from the two
fan-outs, the settings are the defaults. Anti-entropy is blocked, so that it cannot hide a missed node.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from typing import NamedTuple

from kvgossip.config import AUTOMATIC_FANOUT, Tuning
from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Kind, make_key
from kvgossip.replica.gossip.ring import is_in_arc, ring_point
from kvgossip.wire import messages
from kvgossip.wire.codec import decode, encode
from kvgossip.wire.push_kinds import PushKind, push_kind
from tests.simulation.checkers.dissemination import REPAIR_US_MAX, AllHaveIt, WritesReachZone
from tests.simulation.experiments.harness import SEED_COUNT, Harness
from tests.simulation.swim.experiments import Metrics
from tests.simulation.world.checker import Violation
from tests.simulation.world.fault import Fault
from tests.simulation.world.node import SimNode


class Shape(NamedTuple):
    zone_size: int
    fanout: int
    own_fanout: int = AUTOMATIC_FANOUT


RING_SHAPES = tuple(
    Shape(*shape) for shape in ((5, 4), (9, 2), (5, 2), (16, 4), (7, 2), (12, 2), (12, 3), (16, 2))
)
"""The seeds use these in turn. In the first, a writer reaches every node itself, and sends confirmations."""
RELAY_SHAPES = (Shape(6, 2, 3), Shape(9, 2, 4), Shape(12, 4, 6), Shape(16, 2, 6))
"""The writer has a higher fan-out than the others, but still needs some of them to relay its batches."""
WIDE_SHAPES = (Shape(6, 2, 32), *RELAY_SHAPES, Shape(12, 4, 32))
RING_WARMUP_MS = 3_000
"""The exchanges that follow a start end within this time."""
WRITE_COUNT = 30
GAPS_MS = (5, 50, 150)
LOSS = 0.1
LARGE_BYTES = 300_000
"""Too large for a batch."""
_TABLE_MESSAGES = (messages.MemberSyn, messages.MemberAck, messages.MemberAck2, messages.MemberNews)

Filter = Callable[[Address, Address, messages.Message], bool]
"""Given the source, the target and the message of a frame, returns False to drop it."""


class Scenario:
    def __init__(self, seed: int, tuning: Tuning, shapes: Sequence[Shape] = RING_SHAPES) -> None:
        self.rng = rng = Random(f"spread {seed}")
        size, fanout, own_fanout = shapes[seed % len(shapes)]
        tuning = replace(tuning, fanout=fanout, own_fanout=own_fanout)
        zones = ["a"] * size + ["b"] * 4 if seed % 3 == 2 else []
        self.harness = Harness(
            len(zones) or size, seed, tuning, zones=zones, checkers=[AllHaveIt], warmup_ms=RING_WARMUP_MS
        )
        self.cluster = self.harness.cluster
        self.checker = WritesReachZone(self.cluster)
        self.cluster.checkers.append(self.checker)
        self.zone = self.harness.nodes[:size]
        self.writer = rng.choice(self.zone[SEED_COUNT:])
        self.value_bytes = 100
        self.passes: Filter = lambda *_: True
        self.hides_members_from: Address | None = None
        self.harness.network.intercept = self._intercept

    def run(self) -> Metrics:
        """Write at one node, now and then at another, and wait until every write is due."""
        harness, gap_ms = self.harness, self.rng.choice(GAPS_MS)
        for number in range(WRITE_COUNT):
            node = self.writer if number % 3 < 2 else self.rng.choice(harness.nodes)
            if node.name not in self.checker.unhealthy:
                key, value = (
                    make_key(Kind.KV, b"k%d" % number),
                    Value(b"%d" % number + bytes(self.value_bytes)),
                )
                self.cluster.requests.write(node, key, value, None, lambda _: None)
            harness.run(gap_ms)
        harness.run(2 * REPAIR_US_MAX // MS)
        delivered_count = self.checker.check()
        if not delivered_count:
            raise Violation("Shape", "no write was delivered")
        self.cluster.check_components()
        return {"versions": delivered_count, "lag": self.checker.worst_lag_us / REPAIR_US_MAX}

    def strike_relay(self, strike: Callable[[SimNode], None]) -> None:
        """Write once, and strike the first peer that must pass the batch on to others."""

        def passes(source: Address, target: Address, message: messages.Message) -> bool:
            if (
                source == self.writer.address
                and not self.checker.unhealthy
                and self._must_relay(target, message)
            ):
                victim = next(node for node in self.zone if node.address == target)
                self.checker.unhealthy.add(victim.name)
                strike(victim)
            return True

        self.passes = passes
        self.harness.write(self.writer, "relayed")
        if self.harness.wait(lambda: bool(self.checker.unhealthy), REPAIR_US_MAX // MS) is None:
            raise Violation("Shape", "the writer used no relay")

    def crash_after(self, victim: SimNode, push_count: int) -> None:
        """Kill a node as soon as it pushes. Its acknowledgments leave, but only ``push_count`` pushes do."""
        self.checker.unhealthy.add(victim.name)
        sent_count = 0

        def passes(source: Address, _target: Address, message: messages.Message) -> bool:
            nonlocal sent_count
            if source != victim.address or not isinstance(message, messages.RumorPush):
                return True
            sent_count += 1
            if sent_count == 1:
                self.harness.scheduler.after(0, lambda: self.cluster.crash(victim, is_power_loss=False))
            return sent_count <= push_count

        self.passes = passes

    def _must_relay(self, target: Address, message: messages.Message) -> bool:
        if not isinstance(message, messages.RumorPush) or message.arc_end == messages.NO_ARC:
            return False
        others = (ring_point(node.address) for node in self.zone if node.address != target)
        return any(is_in_arc(point, start=ring_point(target), end=message.arc_end) for point in others)

    def _intercept(self, source: Address, target: Address, data: bytes) -> bytes | None:
        message = decode(data)
        if isinstance(message, messages.ExchangeMessage) or not self.passes(source, target, message):
            return None
        if target != self.hides_members_from:
            return data
        return (
            None if isinstance(message, _TABLE_MESSAGES) else encode(message)
        )  # without piggybacked updates


def lost_frames(scenario: Scenario) -> None:
    scenario.harness.network.quality.loss = LOSS


def dead_writer(scenario: Scenario) -> None:
    """The writer dies after it has pushed its first write to a single peer."""
    writer, rng = scenario.writer, scenario.rng
    lucky_number, sent_count = rng.randint(1, min(writer.tuning.writer_fanout, 3)), 0
    scenario.harness.write(writer, "last words")
    scenario.checker.unhealthy.add(writer.name)

    def passes(source: Address, _target: Address, message: messages.Message) -> bool:
        nonlocal sent_count
        if (
            source != writer.address
            or not isinstance(message, messages.RumorPush)
            or push_kind(message.sequence) is not PushKind.BATCH
        ):
            return True
        sent_count += 1
        scenario.harness.scheduler.after(0, lambda: scenario.cluster.crash(writer, is_power_loss=False))
        return sent_count == lucky_number

    scenario.passes = passes


def dead_relay(scenario: Scenario) -> None:
    """A relay dies after its acknowledgment, before it has pushed to any peer, or to more than one."""
    scenario.strike_relay(lambda relay: scenario.crash_after(relay, scenario.rng.choice((0, 0, 1))))


def frozen_relay(scenario: Scenario) -> None:
    scenario.strike_relay(scenario.cluster.freeze)


def hung_relay(scenario: Scenario) -> None:
    def hang(relay: SimNode) -> None:
        relay.disk.sync_us = (60 * SECOND, 61 * SECOND)

    scenario.strike_relay(hang)


def stale_view(scenario: Scenario) -> None:
    """A node joins, but the writer, or one other member, never learns of it."""
    harness = scenario.harness
    unaware = scenario.rng.choice((scenario.writer, scenario.rng.choice(scenario.zone[SEED_COUNT:])))
    joiner = harness.add_node(len(harness.nodes), [harness.nodes[0].address], unaware.zone)
    links = [(unaware.address, joiner.address), (joiner.address, unaware.address)]
    harness.network.partition(links, Fault.PARTITION)
    scenario.hides_members_from = unaware.address
    scenario.cluster.start(joiner)
    harness.run(2_000)
    views = unaware.running.members(unaware.now(harness.scheduler.now_us))
    if any(view.member.name == joiner.name for view in views):
        raise Violation("Shape", f"{unaware.name} has learned of {joiner.name}")


def large_values(scenario: Scenario) -> None:
    """Nothing fails, but every write is a single-key rumor."""
    scenario.value_bytes = LARGE_BYTES


FAULTS = {
    **dict.fromkeys((lost_frames, dead_writer, stale_view, large_values), WIDE_SHAPES),
    **dict.fromkeys((dead_relay, frozen_relay, hung_relay), RELAY_SHAPES),
}
"""The scenarios with a raised ``own_fanout``, and their shapes."""


def run(inject: Callable[[Scenario], None], seed: int, shapes: Sequence[Shape] = RING_SHAPES) -> Metrics:
    """Run one seed. Raises ``Violation``."""
    scenario = Scenario(seed, Tuning(), shapes)
    inject(scenario)
    return scenario.run()
