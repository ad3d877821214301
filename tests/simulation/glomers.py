"""Simulates Gossip Glomers challenge 3 (broadcast), and measures it as Maelstrom does.

The published rules (fly.io/dist-sys/3d, 3e; github.com/jepsen-io/maelstrom) specify 25 nodes, 100 ms per
message between servers, and 100 operations per second for 20 s. Each operation is a broadcast or a read, with
equal probability, on a random node. After ten quiet seconds, every node is read once more. The nodes run the
production ``Replica`` and codec on simulated disks, and a broadcast is a put of a new ``kv`` key.

Every frame between nodes counts, from the first start to the final reads. That includes responses,
membership, anti-entropy and frames that a partition drops. The count is divided by the number of broadcasts
and reads, excluding the final reads.

Two latencies are measured. *Visible* lasts from the acknowledgment of a broadcast until every node would
return it. *Stable*, as in Maelstrom's set checker, starts at the acknowledgment or the first read that
returned the broadcast, whichever is earlier, and lasts until the last read that did not return it. The latter
is usually shorter, because it depends on the reads that were actually made.
"""

import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from itertools import combinations
from random import Random

from kvgossip.config import Profile, RumorTargets, Tuning
from kvgossip.lab.sim.experiments import markdown
from kvgossip.lab.sim.scheduler import MS, SECOND, Scheduler
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Key, Kind, make_key
from tests.simulation.world.checker import Checker
from tests.simulation.world.cluster import Cluster, Trace
from tests.simulation.world.fault import Fault, FaultCounts
from tests.simulation.world.frames import FrameContents
from tests.simulation.world.history import ClientWrite
from tests.simulation.world.network import Link, links_between
from tests.simulation.world.node import SimClock, SimNode
from tests.simulation.world.registers import Register

LINK_US = 100 * MS
FORM_US_MAX = 60 * SECOND
"""The time limit for all nodes to find each other."""
SETTLE_US = 5 * SECOND
"""Time between the moment when all nodes know each other and the first operation."""
RECOVERY_US = 10 * SECOND
"""Between the last operation and the last reads, as in Maelstrom."""
NEMESIS_US = 10 * SECOND
"""The length of a partition, and of the pause after it. Maelstrom calls its fault injector the nemesis."""
ROWS_MAX = 1 << 20

_WAN_TUNING = replace(Tuning.of(Profile.WAN), rumor_timeout_ms=1_000, exchange_timeout_ms=1_000)
"""The WAN profile's infrequent probes, with shorter timeouts that suit 100 ms links."""
SETTINGS = {
    "default": Tuning(),
    "batched": replace(_WAN_TUNING, rumor_coalesce_ms=60, fanout=3),
    "mail": replace(_WAN_TUNING, rumor_targets=RumorTargets.MAIL, rumor_coalesce_ms=295),
}
"""``default`` and ``batched`` forward rumors. ``mail`` (direct mail) meets the challenge's targets.

With direct mail, the node that accepts a write sends it to every peer itself. ``rumor_coalesce_ms`` is how
long a write waits to share a message with others, which trades latency for fewer messages.
"""


@dataclass(frozen=True, slots=True)
class Game:
    """The parameters of one run of the challenge."""

    setting: str
    """A key of ``SETTINGS``."""
    seed: int = 0
    node_count: int = 25
    rate_per_s: int = 100
    duration_s: int = 20
    has_partitions: bool = False


@dataclass(frozen=True, slots=True)
class Latency:
    median_ms: float
    p95_ms: float
    p99_ms: float
    max_ms: float


@dataclass(frozen=True, slots=True)
class Score:
    """The result of one run. ``messages`` counts the frames between nodes by message type."""

    game: Game
    broadcast_count: int
    read_count: int
    formed_s: float
    """From the first start until every node knew all others."""
    forming_count: int
    """Messages before the first operation; they are among ``messages``."""
    messages: dict[str, int]
    byte_count: int
    visible: Latency
    stable: Latency
    unacknowledged_count: int
    lost_count: int
    """Acknowledged broadcasts that some node's last read did not show."""
    partition_count: int
    dropped_count: int
    """Frames that a partition dropped."""

    @property
    def message_count(self) -> int:
        return sum(self.messages.values())

    @property
    def messages_per_operation(self) -> float:
        return self.message_count / (self.broadcast_count + self.read_count)


def play(game: Game) -> Score:
    return _GameRunner(game).run()


@dataclass(slots=True)
class _Broadcast:
    acked_us: int | None = None
    visible_at: dict[str, int] = field(default_factory=dict)
    """When the broadcast first became readable on each node, in microseconds."""
    known_us: int | None = None
    """When a client first learned of it, from the acknowledgment or from a read that returned it."""
    absent_us: int = 0
    """The time of the last read that missed the broadcast after it was known."""


class _Observer(Checker):
    """Counts all frames, and records when each row becomes visible on each node."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster.history, cluster.oracle)
        self._scheduler = cluster.scheduler
        self.messages: Counter[str] = Counter()
        self.broadcasts: dict[Key, _Broadcast] = {}

    def on_sent(self, node: str, contents: FrameContents, to: str) -> None:
        self.messages[contents.name] += 1

    def on_read(self, node: str, key: Key, entry: Register | None) -> None:
        # The cluster calls this as soon as a row becomes readable, even if no client reads it.
        self.broadcasts[key].visible_at.setdefault(node, self._scheduler.now_us)

    def on_acked(self, operation: ClientWrite) -> None:
        broadcast, now_us = self.broadcasts[operation.key], self._scheduler.now_us
        broadcast.acked_us = now_us
        if broadcast.known_us is None:
            broadcast.known_us = now_us


class _GameRunner:
    def __init__(self, game: Game) -> None:
        self._game = game
        self._scheduler = Scheduler()
        self._injected: FaultCounts = FaultCounts()
        self._rng = Random(f"{game.seed} glomers")
        self._secret = ClusterSecret.derive("glomers", b"a secret of the simulator")
        self._cluster = Cluster(self._scheduler, Trace(), self._injected, Random(f"{game.seed} network"))
        self._network = self._cluster.network
        self._network.quality.delay_us = (LINK_US, LINK_US + 1)
        self._observer = _Observer(self._cluster)
        self._cluster.checkers.append(self._observer)
        for number in range(game.node_count):
            self._cluster.add(self._make_node(number))
        self._read_count = 0
        self._partition_count = 0

    def run(self) -> Score:
        formed_us = self._form()
        self._scheduler.run_until(formed_us + SETTLE_US)
        forming_count = self._observer.messages.total()
        end_us = self._scheduler.now_us + self._game.duration_s * SECOND
        if self._game.has_partitions:
            self._scheduler.after(NEMESIS_US, partial(self._partition, end_us))
        self._run_workload(end_us)
        self._scheduler.run_until(end_us + RECOVERY_US)
        return self._score(formed_us, forming_count)

    # -- the cluster

    def _make_node(self, number: int) -> SimNode:
        name, seed = f"n{number}", self._game.seed
        disk = self._cluster.make_disk(name, self._secret.digest_seed, Random(f"{seed} disk {number}"))
        tuning, rng = SETTINGS[self._game.setting], Random(f"{seed} node {number}")
        others = tuple(_address(other) for other in range(self._game.node_count) if other != number)
        return SimNode(name, _address(number), others, tuning, self._secret, SimClock(), disk, rng)

    def _form(self) -> int:
        """Start all nodes, introduce them all, as Maelstrom's ``init`` does, and wait until all are alive."""
        nodes = self._cluster.nodes
        for node in nodes:
            self._cluster.start(node)
        self._scheduler.run_until(LINK_US)
        for first, second in combinations(nodes, 2):
            self._cluster.connect(first, second)
        while not self._is_formed():
            assert self._scheduler.now_us < FORM_US_MAX, "the nodes did not find each other"
            self._scheduler.run_until(self._scheduler.now_us + LINK_US)
        return self._scheduler.now_us

    def _is_formed(self) -> bool:
        return all(sample.live_count == self._game.node_count - 1 for sample in self._cluster.clock_samples())

    # -- clients

    def _run_workload(self, end_us: int) -> None:
        """Send operations in an open loop: at random times, without waiting for responses."""
        interval_us = SECOND // self._game.rate_per_s
        while True:
            self._scheduler.run_until(self._scheduler.now_us + self._rng.randrange(2 * interval_us))
            if self._scheduler.now_us >= end_us:
                return
            node = self._rng.choice(self._cluster.nodes)
            if self._rng.random() < 0.5:
                self._broadcast(node)
            else:
                self._read(node)

    def _broadcast(self, node: SimNode) -> None:
        number = len(self._observer.broadcasts)
        key = make_key(Kind.KV, b"%d" % number)
        self._observer.broadcasts[key] = _Broadcast()
        self._cluster.requests.write(node, key, Value(b"%d" % number), None, lambda operation: None)

    def _read(self, node: SimNode) -> None:
        """Read all broadcasts at one node. Those that every node shows already are skipped."""
        self._read_count += 1
        now_us = self._scheduler.now_us
        for key, broadcast in self._observer.broadcasts.items():
            if len(broadcast.visible_at) == self._game.node_count:
                continue
            if node.running.rows.get(key) is None:
                if broadcast.known_us is not None:
                    broadcast.absent_us = now_us
            elif broadcast.known_us is None:
                broadcast.known_us = now_us

    # -- the nemesis

    def _partition(self, end_us: int) -> None:
        """Partition the network for a while: into halves, around one node, or as a ring of majorities."""
        if self._scheduler.now_us >= end_us:
            return
        links = self._rng.choice((self._halves, self._single_node, self._ring))()
        heal = self._network.partition(links)
        self._partition_count += 1
        healed_us = min(self._scheduler.now_us + NEMESIS_US, end_us)
        self._scheduler.at(healed_us, heal)
        self._scheduler.at(healed_us + NEMESIS_US, partial(self._partition, end_us))

    def _halves(self) -> list[Link]:
        order = self._shuffled_nodes()
        half = len(order) // 2
        return links_between(order[:half], order[half:])

    def _single_node(self) -> list[Link]:
        node, *others = self._shuffled_nodes()
        return links_between([node], others)

    def _ring(self) -> list[Link]:
        """Return the links to block so that each node reaches only its nearest neighbors, a majority."""
        order = self._shuffled_nodes()
        count = len(order)
        # The number of neighbors on each side that, with the node itself, make a majority.
        reach = (count + 2) // 4
        return [
            (order[i].address, order[(i + step) % count].address)
            for i in range(count)
            for step in range(reach + 1, count - reach)
        ]

    def _shuffled_nodes(self) -> list[SimNode]:
        return self._rng.sample(self._cluster.nodes, len(self._cluster.nodes))

    # -- the score

    def _score(self, formed_us: int, forming_count: int) -> Score:
        broadcasts = self._observer.broadcasts
        final_reads = [self._read_all(node) for node in self._cluster.nodes]
        acked = [key for key, broadcast in broadcasts.items() if broadcast.acked_us is not None]
        everywhere = [key for key in acked if all(key in keys for keys in final_reads)]
        return Score(
            game=self._game,
            broadcast_count=len(broadcasts),
            read_count=self._read_count,
            formed_s=formed_us / SECOND,
            forming_count=forming_count,
            messages=dict(sorted(self._observer.messages.items())),
            byte_count=self._network.byte_count,
            visible=_latency([_visible_us(broadcasts[key]) for key in everywhere]),
            stable=_latency([_stable_us(broadcasts[key]) for key in everywhere]),
            unacknowledged_count=len(broadcasts) - len(acked),
            lost_count=len(acked) - len(everywhere),
            partition_count=self._partition_count,
            dropped_count=self._injected[Fault.PARTITION],
        )

    def _read_all(self, node: SimNode) -> set[Key]:
        rows = node.running.rows.scan(Key(b""), None, rows_max=ROWS_MAX, bytes_max=1 << 30)
        return {key for key, _, _ in rows}


def _address(number: int) -> Address:
    return Address(f"n{number}:1")


def _visible_us(broadcast: _Broadcast) -> int:
    assert broadcast.acked_us is not None
    return max(0, max(broadcast.visible_at.values()) - broadcast.acked_us)


def _stable_us(broadcast: _Broadcast) -> int:
    assert broadcast.known_us is not None
    return max(0, broadcast.absent_us - broadcast.known_us)


def _latency(latencies_us: list[int]) -> Latency:
    ordered = sorted(latencies_us)

    def quantile(share: float) -> float:
        return ordered[min(int(len(ordered) * share), len(ordered) - 1)] / MS

    return Latency(quantile(0.5), quantile(0.95), quantile(0.99), quantile(1.0))


# -- the report

_INTRODUCTION = """# Gossip Glomers

These are simulated runs of the [broadcast challenge](https://fly.io/dist-sys/). `tests/simulation/glomers.py`
describes the method and the settings. Compare the published limits with the *visible* latency:

| challenge | messages per operation | median latency | maximum latency |
|---|---|---|---|
| 3d | below 30 | below 400 ms | below 600 ms |
| 3e | below 20 | below 1 s | below 2 s |

The runs with partitions test for loss. Their latencies only reflect the length of the partitions.
"""

PLAN = (
    *(Game("mail", seed) for seed in range(5)),
    *(Game("mail", seed, duration_s=40, has_partitions=True) for seed in range(5)),
    Game("batched"),
    Game("batched", duration_s=40, has_partitions=True),
    Game("default"),
)

_HEAD = (
    "setting",
    "seed",
    "nemesis",
    "operations",
    "messages per operation",
    "of which gossip",
    "of which during startup",
    "visible: median",
    "p99",
    "max",
    "stable: median",
    "max",
    "lost",
)


def line(score: Score) -> str:
    nemesis = f", {score.partition_count} partitions" if score.game.has_partitions else ""
    return (
        f"{score.game.setting} seed {score.game.seed}{nemesis}: {_operations(score)} operations,"
        f" {score.messages_per_operation:.2f} messages each; visible after {score.visible.median_ms:.0f} ms"
        f" (median), {score.visible.max_ms:.0f} ms (max); stable after {score.stable.median_ms:.0f} and"
        f" {score.stable.max_ms:.0f} ms; {score.lost_count} lost (simulated)"
    )


def as_json(scores: Sequence[Score]) -> str:
    return (
        json.dumps([{"is_simulated": True} | asdict(score) | _derived(score) for score in scores], indent=1)
        + "\n"
    )


def table(scores: Sequence[Score]) -> str:
    return markdown.table(_HEAD, [_row(score) for score in scores])


def page(scores: Sequence[Score]) -> str:
    return f"{_INTRODUCTION}\n{table(scores)}"


def _derived(score: Score) -> dict[str, float]:
    return {
        "message_count": score.message_count,
        "messages_per_operation": round(score.messages_per_operation, 3),
    }


def _row(score: Score) -> tuple[str, ...]:
    operations = _operations(score)
    rumors = sum(count for name, count in score.messages.items() if name.startswith("Rumor"))
    return (
        f"`{score.game.setting}`",
        str(score.game.seed),
        f"{score.partition_count} partitions" if score.game.has_partitions else "–",
        f"{operations:,}",
        f"{score.messages_per_operation:.2f}",
        f"{rumors / operations:.2f}",
        f"{score.forming_count / operations:.2f}",
        *(
            f"{latency_ms:,.0f} ms"
            for latency_ms in (
                score.visible.median_ms,
                score.visible.p99_ms,
                score.visible.max_ms,
                score.stable.median_ms,
                score.stable.max_ms,
            )
        ),
        str(score.lost_count),
    )


def _operations(score: Score) -> int:
    return score.broadcast_count + score.read_count
