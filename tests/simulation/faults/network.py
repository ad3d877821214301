"""Network faults: partitions, and lost, delayed, duplicated, reordered or malformed frames."""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random

from kvgossip.lab.sim.scheduler import MS, Action
from kvgossip.model.ids import Kind, make_key
from kvgossip.wire import messages
from kvgossip.wire.codec import encode
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.fault import Fault
from tests.simulation.world.network import FUTURE_FRAMES, Link, links_between, links_between_branches
from tests.simulation.world.node import SimNode

FORGED_FRAMES = 6
"""The number of frames that one ``FUTURE_VERSION`` or ``POISON`` fault forges."""
_POISONED = make_key(Kind.MV, b"poisoned")
_SEQUENCE = 1 << 40
"""The first sequence number of a forged rumor, far above those of real ones."""


class NetworkFaults:
    def __init__(self, cluster: Cluster, is_stopped: Callable[[], bool]) -> None:
        self._cluster = cluster
        self._is_stopped = is_stopped
        self.injectors: dict[Fault, Callable[[Random, int], Action | None]] = {
            Fault.LOSS: partial(self._degrade, "loss", (0.01, 0.1, 0.3, 0.5)),
            Fault.DELAY: partial(self._degrade, "tail", (0.05, 0.3)),  # tail latency
            Fault.DUPLICATION: partial(self._degrade, "duplication", (0.1, 0.5)),
            Fault.REORDER: partial(self._degrade, "reorder", (0.1, 0.5)),
            Fault.REPLAY: partial(self._degrade, "replay", (0.05, 0.3)),
            Fault.NARROW_LINK: self._throttle,
            Fault.PARTITION: partial(self._partition, Fault.PARTITION),
            Fault.ONE_WAY: partial(self._partition, Fault.ONE_WAY),
            Fault.ISOLATE: self._isolate,
            Fault.BRIDGE: self._bridge,
            Fault.HUB: self._partition_branches,
            Fault.FLAP: self._flap,
            Fault.FUTURE_VERSION: self._imitate_later_release,
            Fault.POISON: self._poison,
        }

    def isolate(self, node: SimNode, fault: Fault) -> Action:
        return self._cluster.network.partition(self._links_of(node), fault)

    def isolate_group(self, side: Sequence[SimNode]) -> Action:
        return self._cluster.network.partition(self._links_of(*side))

    def _degrade(self, name: str, probabilities: tuple[float, ...], rng: Random, duration_us: int) -> Action:
        setattr(self._cluster.network.quality, name, rng.choice(probabilities))
        return partial(setattr, self._cluster.network.quality, name, 0.0)

    def _throttle(self, rng: Random, duration_us: int) -> Action:
        self._cluster.network.quality.bytes_per_s = rng.choice((2_000, 8_000, 32_000))
        return self._cluster.network.unthrottle

    def _partition(self, fault: Fault, rng: Random, duration_us: int) -> Action:
        """Partition a random group of nodes from the rest, in one or both directions."""
        nodes = self._cluster.nodes
        side = rng.sample(nodes, rng.randrange(1, len(nodes)))
        others = [node for node in nodes if node not in side]
        links = [(a.address, b.address) for a in side for b in others]
        if fault is Fault.PARTITION:
            links += [(b, a) for a, b in links]
        return self._cluster.network.partition(links, fault)

    def _isolate(self, rng: Random, duration_us: int) -> Action:
        return self.isolate(rng.choice(self._cluster.nodes), Fault.ISOLATE)

    def _bridge(self, rng: Random, duration_us: int) -> Action:
        _bridge_node, *others = rng.sample(self._cluster.nodes, len(self._cluster.nodes))
        count = rng.randrange(1, len(others))
        return self._cluster.network.partition(links_between(others[:count], others[count:]), Fault.BRIDGE)

    def _partition_branches(self, rng: Random, duration_us: int) -> Action:
        network = self._cluster.network
        return network.partition(links_between_branches(network.zones), Fault.HUB)

    def _flap(self, rng: Random, duration_us: int) -> Action:
        links = self._links_of(rng.choice(self._cluster.nodes))
        flap = _Flap(self._cluster, links, rng, rng.choice((1_000, 1_000, 5_000)) * MS)
        flap.tick()
        return flap.end

    def _links_of(self, *side: SimNode) -> list[Link]:
        return links_between(side, [node for node in self._cluster.nodes if node not in side])

    # -- undecodable frames

    def _imitate_later_release(self, rng: Random, duration_us: int) -> Action:
        """Send frames as a later release might: with extra fields, unknown types or a new version byte."""
        for _ in range(FORGED_FRAMES):
            self._forge_later(
                rng, duration_us, Fault.FUTURE_VERSION, "frame-refused", rng.choice(FUTURE_FRAMES)
            )
        nodes, quality = self._cluster.nodes, self._cluster.network.quality
        # Until the fault ends, the network also adds unknown fields to the real frames of some nodes.
        later = rng.sample(nodes, rng.randrange(1, len(nodes)))
        quality.newer_nodes = frozenset(node.address for node in later)
        return partial(setattr, quality, "newer_nodes", frozenset())

    def _poison(self, rng: Random, duration_us: int) -> None:
        """Forge frames of known peers, each with an entry that cannot be decoded."""
        for number in range(FORGED_FRAMES):
            item = messages.InlineEntry(_POISONED, b"\x01" + rng.randbytes(rng.randrange(1, 40)))
            data = encode(messages.RumorPush(_SEQUENCE + number, (item,), ()))
            self._forge_later(rng, duration_us, Fault.POISON, "entry-refused", data)

    def _forge_later(self, rng: Random, duration_us: int, fault: Fault, event: str, data: bytes) -> None:
        delay_us = rng.randrange(duration_us)
        self._cluster.scheduler.after(delay_us, partial(self._forge, rng, fault, event, data))

    def _forge(self, rng: Random, fault: Fault, event: str, data: bytes) -> None:
        """Send ``data`` between two random nodes. ``event`` is what the target logs if it rejects it."""
        up = [node for node in self._cluster.up_nodes() if node.is_started]
        if self._is_stopped() or len(up) < 2:
            return
        source, target = rng.sample(up, 2)
        # The target may log one rejection for this frame. An unexpected rejection fails the run.
        self._cluster.expected_events[target.name, event] += 1
        self._cluster.network.forge(source.address, target.address, data, fault)


class _Flap:
    def __init__(self, cluster: Cluster, links: list[Link], rng: Random, period_us_max: int) -> None:
        self._cluster = cluster
        self._links = links
        self._rng = rng
        self._period_us_max = period_us_max
        self._is_blocked = False
        self._is_stopped = False

    def tick(self) -> None:
        if self._is_stopped:
            return
        self._toggle()
        self._cluster.scheduler.after(self._rng.randrange(200 * MS, self._period_us_max), self.tick)

    def end(self) -> None:
        self._is_stopped = True
        if self._is_blocked:
            self._toggle()

    def _toggle(self) -> None:
        network = self._cluster.network
        (network.heal if self._is_blocked else network.partition)(self._links, Fault.FLAP)
        self._is_blocked = not self._is_blocked
