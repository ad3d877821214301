"""A simulated cluster that runs only aggregation, with the real state machine and codec.

``python -m tests.replica.health.aggregation_cluster`` prints how fast the estimates converge. It takes a few
minutes.
"""

from collections.abc import Collection, Sequence
from heapq import heappop, heappush
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.aggregate import Aggregate, Mass
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import Load
from kvgossip.replica.health.aggregation import ROUND_MS, START_DELAY_MS, Aggregation, epoch_ms
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.peer_selection import CROSS_ZONE_SHARE
from kvgossip.wire import codec
from kvgossip.wire.messages import AggregateAnswer, AggregatePush


class Node:
    """One aggregation state machine, which sees all running nodes as members."""

    def __init__(self, cluster: Cluster, number: int, load: Load) -> None:
        self.number = number
        self.address = Address(f"n{number}:1")
        self.load = load
        self.is_up = True
        self.outbox = Outbox()
        self.sent_bytes = 0
        self.timer_ms: int | None = None
        self.start(cluster)

    def start(self, cluster: Cluster) -> None:
        self.aggregation = Aggregation(
            cluster.tuning,
            Random(f"{cluster.seed} {self.number} {cluster.now_ms}"),
            self.outbox,
            read_local_id=lambda: ReplicaId(self.number),
            read_live=lambda: cluster.live_without(self.number),
            count_members=lambda: cluster.up_count,
            choose_peers=lambda count: cluster.choose(self, count),
            read_load=lambda: self.load,
            now_ms=cluster.now_ms,
        )


class Cluster:
    """A simulated clock and a lossy network that delays every frame by 1 to 20 ms."""

    def __init__(self, loads: Sequence[Load], *, seed: int, loss: float = 0.0, zone_count: int = 1) -> None:
        self.seed = seed
        self.loss = loss
        self.tuning = Tuning()
        self.now_ms = 0
        self.nodes: dict[Address, Node] = {}
        self.up_count = 0
        self.lost_count = 0
        self.sent_count = 0
        self._zone_count = zone_count
        self._rng = Random(seed)
        self._due: list[tuple[int, int, Address, tuple[Address, bytes] | None]] = []
        self._order = 0
        for load in loads:
            self.join(load)

    # -- membership

    def join(self, load: Load) -> Node:
        node = Node(self, len(self.nodes) + 1, load)
        self.nodes[node.address] = node
        self._refresh_members()
        self.flush(node)
        return node

    def crash(self, node: Node) -> None:
        node.is_up = False
        self._refresh_members()

    def restart(self, node: Node) -> None:
        node.is_up = True
        self._refresh_members()
        node.start(self)
        self.flush(node)

    def up(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.is_up]

    def live_without(self, number: int) -> Collection[ReplicaId]:
        return [replica for replica in self._up if replica != number]

    def choose(self, node: Node, count: int) -> Sequence[Address]:
        """Pick a random peer, if any. It is in another zone with probability ``CROSS_ZONE_SHARE``."""
        assert count == 1
        if len(self._up) == 1:
            return []
        wants_other_zone = self._zone_count > 1 and self._rng.random() < CROSS_ZONE_SHARE
        while True:
            number = self._rng.choice(self._up)
            is_other_zone = (number - node.number) % self._zone_count != 0
            if number != node.number and wants_other_zone == is_other_zone:
                return [Address(f"n{number}:1")]

    def _refresh_members(self) -> None:
        self._up = [ReplicaId(node.number) for node in self.nodes.values() if node.is_up]
        self.up_count = len(self._up)

    # -- time

    def run_until(self, end_ms: int) -> None:
        while self._due and self._due[0][0] <= end_ms:
            self.now_ms, _, address, frame = heappop(self._due)
            node = self.nodes.get(address)
            if node is None or not node.is_up:
                continue
            if frame is not None:
                sender, data = frame
                message = codec.decode(data)
                assert isinstance(message, AggregatePush | AggregateAnswer)
                node.aggregation.receive(sender, message, self.now_ms)
            elif self.now_ms == node.timer_ms:
                node.timer_ms = None
                node.aggregation.handle_timer(Now(monotonic_ms=self.now_ms, wall_ms=0))
            self.flush(node)
        self.now_ms = end_ms

    def flush(self, node: Node) -> None:
        """Transmit a node's outgoing messages and reschedule its timer."""
        for to, message in node.outbox.take():
            data = codec.encode(message)
            node.sent_bytes += len(data)
            self.sent_count += 1
            if self._rng.random() < self.loss:
                self.lost_count += 1
            else:
                self._push(self.now_ms + self._rng.randint(1, 20), to, (node.address, data))
        due_ms = max(node.aggregation.next_deadline_ms(), self.now_ms)
        if due_ms != node.timer_ms:
            node.timer_ms = due_ms
            self._push(due_ms, node.address, None)

    def _push(self, due_ms: int, address: Address, frame: tuple[Address, bytes] | None) -> None:
        self._order += 1
        heappush(self._due, (due_ms, self._order, address, frame))

    # -- results

    def aggregates(self, metric: str) -> list[Aggregate]:
        found = [node.aggregation.aggregate(metric, self.now_ms) for node in self.up()]
        return [aggregate for aggregate in found if aggregate is not None]


def loads(count: int, seed: int) -> list[Load]:
    """Return random loads with a realistic skew: a few nodes have most of the keys."""
    rng = Random(seed)
    return [
        Load(
            int(rng.paretovariate(1.2) * 1_000),
            rng.randrange(100),
            rng.randrange(1_000),
            rng.getrandbits(33),
            0,
        )
        for _ in range(count)
    ]


def run_epoch(cluster: Cluster) -> None:
    """Run until the first epoch has finished on every node."""
    cluster.run_until(START_DELAY_MS + epoch_ms(len(cluster.nodes)) + 2_000)


def relative_error(aggregate: Aggregate, values: list[int]) -> float:
    """Return the worst relative error of count, sum and average, comparable to ``Aggregate.error``."""
    count, total = len(values), sum(values)
    if not aggregate.sum:
        return 1.0
    return max(
        abs(aggregate.count - count) / aggregate.count,
        abs(aggregate.sum - total) / aggregate.sum,
        abs(aggregate.average - total / count) / aggregate.average,
    )


# -- figures -----------------------------------------------------------------------------------------------


def rounds_to_one_percent(count: int, seed: int, loss: float) -> tuple[int, int]:
    """Return the rounds until all nodes' estimates are within 1%, and the bytes per node in the epoch."""
    node_loads = loads(count, seed)
    cluster = Cluster(node_loads, seed=seed, loss=loss)
    cluster.run_until(START_DELAY_MS)
    for rounds in range(1, epoch_ms(count) // ROUND_MS):
        cluster.run_until(START_DELAY_MS + rounds * ROUND_MS)
        masses = [
            node.aggregation._running.mass for node in cluster.up() if node.aggregation._running is not None
        ]
        if len(masses) == count and all(_is_close(mass, node_loads) for mass in masses):
            break
    else:
        raise AssertionError(f"{count} nodes with seed {seed} have not converged")
    run_epoch(cluster)
    return rounds, sum(node.sent_bytes for node in cluster.up()) // count


def _is_close(mass: Mass, node_loads: Sequence[Load]) -> bool:
    count, total = len(node_loads), sum(load.keys for load in node_loads)
    return (
        abs(mass.count - count * mass.weight) <= 0.01 * count * mass.weight
        and abs(mass.sums[0] - total * mass.weight) <= 0.01 * total * mass.weight
        and abs(mass.sums[0] * count - total * mass.count) <= 0.01 * total * mass.count
    )


def main() -> None:
    """Print the rounds that each cluster size needs for an error of 1%."""
    print("| nodes | rounds to 1 %, median and most | with 5 % loss | rounds of an epoch | bytes a node |")
    print("|---|---|---|---|---|")
    for count, seeds in ((5, 50), (10, 50), (100, 20), (1_000, 3)):
        cells = []
        for loss in (0.0, 0.05):
            measured = [rounds_to_one_percent(count, seed, loss) for seed in range(seeds)]
            rounds = sorted(rounds for rounds, _ in measured)
            cells.append(f"{rounds[len(rounds) // 2]}, {rounds[-1]}")
            if not loss:
                sent_bytes = max(sent_bytes for _, sent_bytes in measured)
        print(f"| {count:,} | {' | '.join(cells)} | {epoch_ms(count) // ROUND_MS} | {sent_bytes:,} |")


if __name__ == "__main__":
    main()
