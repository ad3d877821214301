"""Within a zone, a write reaches every node without waiting for anti-entropy."""

from collections import defaultdict
from collections.abc import Sequence

from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.model.ids import Key
from kvgossip.wire.messages import NO_ARC, RumorPush
from kvgossip.wire.push_kinds import ZONE_KINDS, PushKind, push_kind
from tests.simulation.world.checker import Checker
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.frames import FrameContents
from tests.simulation.world.history import History
from tests.simulation.world.oracle.disk_oracle import DiskOracle, DurableBatch


class AllHaveIt(Checker):
    """A node skips forwarding a write only if no single failure can keep it from the rest of the zone.

    A node ends the rumor of a batch on its origin's confirmation only if every member that it sees as alive
    has told the origin that it has the batch.
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._batch_ids: defaultdict[tuple[str, str], set[int]] = defaultdict(set)
        """For each (node, peer), the batches that the node has told the peer that it has."""

    def on_sent(self, node: str, contents: FrameContents, to: str) -> None:
        message = contents.gossip
        self._batch_ids[node, to].update(contents.batch_ids)
        if message is not None and push_kind(message.sequence) is PushKind.BATCH:
            self._batch_ids[node, to].add(message.sequence)

    def on_batches_confirmed(self, node: str, origin: str, ids: Sequence[int], live: set[str]) -> None:
        for other in sorted(live - {origin}):
            if not self._batch_ids[other, origin].issuperset(ids):
                raise self.fail(
                    f"{node} believes {origin} that all have its batches, but {other} may lack some"
                )


class ValuesArriveOnce(Checker):
    """First rounds alone deliver each value, once to each node, and none has more than ``fanout`` peers.

    The caller writes each key once, with a small value, and injects no fault. ``WritesReachZone`` checks that
    no node is left out. An inner node also hands each write to one border node, in place of its pushes to the
    other zones, and that copy is counted apart.
    """

    def __init__(self, cluster: Cluster, fanout: int) -> None:
        super().__init__(cluster.history, cluster.oracle)
        self._fanout = fanout
        self._holders: dict[Key, set[str]] = {}
        self._handed_over: set[Key] = set()
        self._peers: defaultdict[tuple[str, Key], set[str]] = defaultdict(set)
        """For each (node, key), the peers in its zone to which the node has pushed the value."""

    def on_sent(self, node: str, contents: FrameContents, to: str) -> None:
        push = contents.gossip
        if not isinstance(push, RumorPush):
            return
        for key, _ in contents.entries:
            if push.relay_to and self._oracle.zones[node] == self._oracle.zones[to]:
                if key in self._handed_over:
                    raise self.fail(f"{node} hands {key!r} to its border a second time")
                self._handed_over.add(key)
                continue
            holders = self._holders.setdefault(key, {node})
            if to in holders:
                raise self.fail(f"{node} sends {to} a second copy of {key!r}")
            holders.add(to)
            if push_kind(push.sequence) in ZONE_KINDS:
                continue
            if push.arc_end == NO_ARC:
                raise self.fail(f"{node} sends {key!r} to {to} outside the first round of a batch")
            peers = self._peers[node, key]
            peers.add(to)
            if len(peers) > self._fanout:
                raise self.fail(f"{node} pushes {key!r} to {sorted(peers)}, at a fan-out of {self._fanout}")


REPAIR_US_MAX = 2 * SECOND


class WritesReachZone(Checker):
    """Once a healthy node has received a write, all healthy nodes of its zone store it within two seconds.

    The caller writes each key once, injects at most one fault, and names the nodes that it makes unhealthy.
    """

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster.history, cluster.oracle)
        self.unhealthy: set[str] = set()
        self.worst_lag_us = 0
        self._cluster = cluster
        self._writers: dict[Key, str] = {}
        self._stored_us: dict[Key, dict[str, int]] = {}
        """For each key, when each node stored it."""

    def on_durable(self, durable: DurableBatch) -> None:
        for change in durable.changes:
            self._writers.setdefault(change.key, durable.node)
            self._stored_us.setdefault(change.key, {}).setdefault(
                durable.node, self._cluster.scheduler.now_us
            )

    def check(self) -> int:
        """Fail if a write is, or was, late. Return how often one has reached all healthy nodes of a zone."""
        zones: dict[str, list[str]] = {}
        for node in self._cluster.nodes:
            if node.name not in self.unhealthy:
                zones.setdefault(node.zone, []).append(node.name)
        return sum(self._check_key(key, names) for key in self._stored_us for names in zones.values())

    def _check_key(self, key: Key, zone: Sequence[str]) -> bool:
        stored_us = self._stored_us[key]
        received_us = [stored_us[name] for name in zone if name in stored_us and name != self._writers[key]]
        if not received_us:
            return False
        for name in zone:
            lag_us = stored_us.get(name, self._cluster.scheduler.now_us) - min(received_us)
            self.worst_lag_us = max(self.worst_lag_us, lag_us)
            if lag_us > REPAIR_US_MAX:
                raise self.fail(f"{name} lacked {key!r} for {lag_us // MS} ms after a healthy peer got it")
        return all(name in stored_us for name in zone)
