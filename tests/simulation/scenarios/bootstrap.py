"""Scenarios in which new nodes could take a partial copy for complete, or could never finish their copy.

Each raises ``Violation``.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import permutations

from msgspec import structs

from kvgossip.config import Tuning
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.ids import Key
from kvgossip.model.member import DATA_INCOMPLETE, STARTING
from kvgossip.replica.bootstrap.bootstrap_peers import DISCOVERY_MS, SOURCE_TIMEOUT_MS
from kvgossip.wire.codec import encode
from kvgossip.wire.messages import (
    ExchangeOpen,
    ExchangeOpened,
    Hello,
    HorizonShare,
    MemberMessage,
    RumorPush,
)
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.script import WAIT_MS_MAX, Script
from tests.simulation.world.checker import Violation
from tests.simulation.world.node import SimNode

SYNC_MS = 100
"""Enough time to finish a handshake, or an exchange that has been accepted."""
GC_INTERVAL_MS = 1_000
NO_PERIODIC_EXCHANGES = Tuning(exchange_interval_ms=100 * WAIT_MS_MAX)
REPLICATION = ExchangeOpen | RumorPush


def newcomer_is_no_source(seed: int) -> None:
    """Two nodes join a cluster together. Only their Hellos show that they are no longer complete."""
    _join_together(_Bootstrap(seed), alone_ms=5 * DISCOVERY_MS)


def older_newcomer_is_no_source(seed: int) -> None:
    """Two nodes join just after their start, with Hellos that do not reveal their copy yet."""
    script = _Bootstrap(seed)
    script.rewrite = lambda _, sent: (
        structs.replace(sent, incomplete_version=0) if isinstance(sent, Hello) else sent
    )
    _join_together(script, alone_ms=0)


def early_sync_is_repeated(seed: int) -> None:
    """A node restarts during its copy, and syncs before it can trust the member record of its source."""
    script = _Bootstrap(seed, NO_PERIODIC_EXCHANGES)
    allow_replication = script.lose(REPLICATION)
    new = script.start_node(script.source)
    script.wait("the node is a member", script.harness.all_alive)
    script.harness.run(5 * DISCOVERY_MS)
    script.harness.cluster.crash(new, is_power_loss=False)
    allow_replication()
    # Only the restarted node may open exchanges.
    script.rewrite = lambda sender, sent: (
        None if sender != new.address and type(sent) is ExchangeOpen else sent
    )
    script.harness.cluster.start(new)
    script.wait_for_sync(new, script.source)
    _require_incomplete([new], "the member record of its source may be old")
    script.wait_for_copies([new], [script.key])


def newcomer_follows_its_cluster(seed: int) -> None:
    """A node's introducer joins an older cluster before the two have become members of each other.

    The node must follow only its introducer, and only until it is a member.
    """
    script = _Bootstrap(seed)
    harness, cluster, source = script.harness, script.harness.cluster, script.source
    script.wait_for_copies([script.start_node(source)], [script.key])
    introducer = script.start_node()
    key = script.write(introducer)
    allow_membership = script.lose(MemberMessage | REPLICATION, introducer)
    new = script.start_node(introducer)
    cluster.connect(new, introducer)
    script.wait("the node has joined", lambda: new.has_settled_in_cluster)
    cluster.connect(new, source)
    harness.run(SYNC_MS)
    if new.running.peers.local_cluster.identity.id != introducer.running.peers.local_cluster.identity.id:
        raise Violation("ClustersStayApart", "the new node has followed a node of another cluster")
    hellos = [sent for sender, _, sent in script.sent if sender == introducer.address and type(sent) is Hello]

    cluster.join_clusters(introducer, source.address)
    cluster_id = source.running.peers.local_cluster.identity.id
    script.wait(
        "the introducer has joined", lambda: introducer.running.peers.local_cluster.identity.id == cluster_id
    )
    cluster.connect(new, introducer)
    script.wait(
        "the node has followed",
        lambda: new.running.peers.local_cluster.identity.id == cluster_id,
        "Convergence",
    )
    allow_membership()
    script.wait_for_copies([new], [script.key])
    script.wait("the node has the keys of both clusters", lambda: harness.has_key(new, key), "Convergence")

    script.lose(Hello)
    cluster.deliver(introducer.address, new.address, encode(hellos[-1]))
    harness.run(SYNC_MS)
    if new.running.peers.local_cluster.identity.id != cluster_id:
        raise Violation("Convergence", "a delayed Hello has taken a member back to an abandoned identity")


def new_zone_copies_from_older_horizon(seed: int) -> None:
    """The only node of a new zone has a GC horizon that its source lacks, so its exchanges are declined."""
    script = _Bootstrap(seed, zone="old")
    allow_replication = script.lose(REPLICATION)
    new = script.start_node(script.source, zone="new")
    script.wait("the copy is known", lambda: script.sees_problem(script.source, new, DATA_INCOMPLETE))
    script.harness.run(SOURCE_TIMEOUT_MS)  # any exchange that the source opened before then has failed
    script.announce_horizon(script.source, new)
    if new.running.horizon_state.effective.id <= script.source.running.horizon_state.effective.id:
        raise Violation("Shape", "the new node does not have the newer horizon")
    allow_replication()
    script.wait_for_copies([new], [script.key])


def newcomers_agree_on_no_horizon(seed: int) -> None:
    """Two copying nodes know only each other, and have a tombstone. They keep it until they know a horizon.

    One of their own would outrank the cluster's without including it, which session tokens rely on.
    """
    script = _Bootstrap(seed, Tuning(frontier_interval_ms=GC_INTERVAL_MS))
    harness = script.harness
    script.lose(MemberMessage | REPLICATION, script.source)
    first = script.start_node(script.source)
    harness.cluster.connect(first, script.source)
    script.wait("the node has joined", lambda: first.running.bootstrap.is_incomplete)
    nodes = [first, script.start_node(first)]
    script.wait_until_all_see(nodes, DATA_INCOMPLETE)
    harness.cluster.requests.write(first, script.write(first), None, None, lambda _: None)
    script.wait("the key is deleted", lambda: first.disk.store.tombstone_count)
    harness.run(15 * GC_INTERVAL_MS)
    if any(node.running.horizon_state.effective.number != INITIAL_HORIZON.number for node in nodes):
        raise Violation("HorizonsAreOrdered", "new nodes have agreed on a horizon without their cluster")
    for sender, receiver in permutations(nodes):
        script.announce_horizon(sender, receiver)
    script.wait("the tombstone is collected", lambda: not first.disk.store.tombstone_count, "SpaceComesBack")
    _require_incomplete(nodes, "it has not reached the source")


def partial_copies_are_all_merged(seed: int) -> None:
    """The only source is lost for good, and each of three copying nodes has a key that the others lack."""
    script = _Bootstrap(seed)
    allow_exchanges = script.lose(ExchangeOpen)
    script.lose(RumorPush)
    first, second, last = nodes = [script.start_node(script.source) for _ in range(3)]
    script.wait_until_all_see(nodes, DATA_INCOMPLETE)
    keys = [script.write(node) for node in nodes]
    script.harness.partition([script.source], nodes)
    script.forget(first, absent=script.source)
    allow_last = script.lose(ExchangeOpen, last)
    allow_exchanges()
    script.wait_for_sync(first, second)
    _require_incomplete(nodes, "it has not synced with every other copying node")
    allow_last()
    script.wait_for_copies(nodes, keys)


def copy_waits_for_silent_seed(seed: int) -> None:
    """Two new nodes receive each other's writes while their seed is silent. They wait, but not forever."""
    script = _Bootstrap(seed)
    script.harness.cluster.crash(script.source, is_power_loss=False)
    first = script.start_node(script.source)
    nodes = [first, script.start_node(script.source, first)]
    script.wait_until_all_see(nodes, STARTING)
    keys = [script.write(node) for node in nodes]
    script.wait_until_all_see(nodes, DATA_INCOMPLETE)
    script.harness.run(2 * DISCOVERY_MS)
    script.wait_for_sync(*nodes)
    _require_incomplete(nodes, "its seed has not responded")
    script.wait_for_copies(nodes, keys)


class _Bootstrap(Script):
    """A cluster of one node, ``source``, which stores ``key``."""

    def __init__(self, seed: int, tuning: Tuning | None = None, *, zone: str = "") -> None:
        super().__init__(Harness(1, seed, tuning, zones=[zone]))
        self.source = self.harness.nodes[0]
        self.key = self.write(self.source)

    def wait_until_all_see(self, nodes: Sequence[SimNode], problem: str) -> None:
        self.wait(
            f"the new nodes see each other as {problem}",
            lambda: all(self.sees_problem(a, b, problem) for a, b in permutations(nodes, 2)),
        )

    def wait_for_sync(self, first: SimNode, second: SimNode) -> None:
        self.sent.clear()
        self.wait("the two nodes sync", lambda: self.has_sent(ExchangeOpened, first, second))
        self.harness.run(SYNC_MS)

    def wait_for_copies(self, nodes: Sequence[SimNode], keys: Sequence[Key]) -> None:
        """Wait until all ``nodes`` are complete. Each must have ``keys`` as soon as it is."""

        def are_complete() -> bool:
            complete = [
                n for n in nodes if not (n.running.bootstrap.is_incomplete or n.running.bootstrap.is_unready)
            ]
            if not all(self.harness.has_key(node, key) for node in complete for key in keys):
                raise Violation("WholeBeforeServing", "a node has finished its copy, and lacks a key")
            return len(complete) == len(nodes)

        self.wait("the copies are complete", are_complete, "BootstrapEnds")
        self.harness.cluster.check_invariants()

    def announce_horizon(self, sender: SimNode, receiver: SimNode) -> None:
        """Deliver a horizon without writes, which takes effect at once even on an empty node."""
        share = HorizonShare(replace(INITIAL_HORIZON, number=INITIAL_HORIZON.number + 1).encode())
        self.harness.cluster.deliver(sender.address, receiver.address, encode(share))


def _join_together(script: _Bootstrap, *, alone_ms: int) -> None:
    """Let two nodes serve for ``alone_ms`` without their seed, join it, and sync with each other first."""
    harness, source = script.harness, script.source
    allow_source = script.lose(object, source)
    first = script.start_node(source, awaits_silent_seeds=False)
    nodes = [first, script.start_node(source, first, awaits_silent_seeds=False)]
    script.wait_until_all_see(nodes, STARTING)
    script.wait(
        "both seem complete",
        lambda: not any(script.sees_problem(a, b, STARTING) for a, b in permutations(nodes)),
    )
    harness.run(alone_ms)
    key = script.write(first)
    script.wait("the write is replicated", lambda: harness.has_key(nodes[1], key))
    if any(node.running.bootstrap.is_incomplete or node.running.bootstrap.is_unready for node in nodes):
        raise Violation("Shape", "the new nodes do not serve without their seed")
    allow_records, allow_replication = script.lose(MemberMessage), script.lose(REPLICATION, source)
    allow_source()
    for node in nodes:
        harness.cluster.connect(node, source)
    cluster_id = source.running.peers.local_cluster.identity.id
    script.wait(
        "both have joined",
        lambda: all(node.running.peers.local_cluster.identity.id == cluster_id for node in nodes),
    )
    script.wait_for_sync(*nodes)
    _require_incomplete(nodes, "it has synced only with another new node")
    allow_records()
    allow_replication()
    script.wait_for_copies(nodes, [script.key, key])


def _require_incomplete(nodes: Sequence[SimNode], reason: str) -> None:
    for node in nodes:
        if not node.running.bootstrap.is_incomplete:
            raise Violation("WholeBeforeServing", f"{node.name} has finished its copy, although {reason}")
