"""Scenarios in which a node meets a cluster that it must not join, loses the one that it has just joined, or
copies a snapshot.

Few seeds of ``simulation check`` produce these situations. Each scenario raises ``Violation``.
"""

from collections.abc import Sequence

from kvgossip.config import Tuning
from kvgossip.replica.bootstrap.bootstrap_peers import SOURCE_TIMEOUT_MS
from tests.simulation.checkers.bootstrap import WholeBeforeServing
from tests.simulation.checkers.identity import ClustersStayApart
from tests.simulation.checkers.node_clock import NodeClockIsHonest
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.faults import make_operator
from tests.simulation.scenarios.replication import SLOW_LINK_US
from tests.simulation.world.checker import Violation
from tests.simulation.world.node import SimNode

REPLICATION_MS = 500
JOIN_MS = 15_000
"""Enough time for a node to contact its seeds several times, and to copy their data."""
REJOIN_MS_MAX = 120_000


def two_seed_clusters(seed: int) -> None:
    """An empty node has one seed in each of two settled clusters with data. It must join only one."""
    harness = Harness(2, seed, checkers=[ClustersStayApart])
    ours = list(harness.nodes)
    theirs = [_start_foreign_node(harness, [])]
    theirs.append(_start_foreign_node(harness, theirs))
    _settle(harness, ours, theirs)
    seeds = harness.rng.sample([harness.rng.choice(nodes).address for nodes in (ours, theirs)], 2)
    bridge = make_operator(harness).start_between_clusters(tuple(seeds), None)
    harness.run_and_check(JOIN_MS)
    if bridge.running.peers.local_cluster.identity.id not in (
        ours[0].running.peers.local_cluster.identity.id,
        theirs[0].running.peers.local_cluster.identity.id,
    ):
        raise Violation("Shape", "the new node joined neither cluster")
    _check_rejected(harness)


def foreign_seed(seed: int) -> None:
    """A node starts from a backup, and its seed is the first node of a new cluster, which is still empty."""
    harness = Harness(2, seed, checkers=[ClustersStayApart])
    operator, ours = make_operator(harness), list(harness.nodes)
    _settle(harness, ours)
    backup = operator.back_up(harness.rng.choice(ours))
    founder = _start_foreign_node(harness, [])
    harness.run(REPLICATION_MS)
    operator.start_between_clusters((founder.address,), backup)
    harness.run_and_check(JOIN_MS)
    _check_rejected(harness)


def leftover_keys(seed: int) -> None:
    """A node stores a key alone, and restarts with a seed in a cluster with data."""
    harness = Harness(2, seed, checkers=[ClustersStayApart])
    ours = list(harness.nodes)
    _settle(harness, ours)
    trial = _start_foreign_node(harness, [])
    harness.run(REPLICATION_MS)
    harness.write(trial, "key of the trial")
    harness.run(REPLICATION_MS)
    harness.cluster.crash(trial, is_power_loss=False)
    trial.seeds = (harness.rng.choice(ours).address,)
    harness.cluster.start(trial)
    harness.run_and_check(JOIN_MS)
    _check_rejected(harness)
    if not trial.running.bootstrap.is_unready:
        raise Violation("ClustersStayApart", "the refused node serves its own keys")


def reused_address(seed: int) -> None:
    """A member's address, which is nobody's seed, passes to a node of another settled cluster with data."""
    harness = Harness(3, seed, checkers=[ClustersStayApart])
    *ours, replaced = harness.nodes
    _settle(harness, harness.nodes)
    heal = harness.partition(ours, [replaced])
    make_operator(harness).take_over_address(replaced)
    _settle(harness, [replaced, _start_foreign_node(harness, [replaced])])
    heal()
    harness.run_and_check(JOIN_MS)
    _check_rejected(harness)


def lost_introducer(seed: int) -> None:
    """A new node is cut off just after it has learned that its cluster has data. Another joins through it.

    The two know only each other, and must not conclude that their empty copies are all that is left.
    """
    harness = Harness(2, seed, checkers=[WholeBeforeServing])
    cluster, sources = harness.cluster, list(harness.nodes)
    _settle(harness, sources)
    first = harness.add_node(2, [harness.rng.choice(sources).address])
    second = harness.add_node(3, [first.address])
    # A slow network leaves time to cut the link between two steps of the handshake.
    harness.network.quality.delay_us = SLOW_LINK_US
    cluster.start(first)
    harness.wait(
        lambda: (
            first.running.peers.local_cluster.identity.id
            == sources[0].running.peers.local_cluster.identity.id
        ),
        JOIN_MS,
        step_ms=1,
    )
    heal = harness.partition([first, second], sources)
    cluster.start(second)
    harness.run_and_check(SOURCE_TIMEOUT_MS)
    for node in (first, second):
        members = node.running.members(node.now(harness.scheduler.now_us))
        if {view.member.name for view in members} != {first.name, second.name}:
            raise Violation("Shape", f"{node.name} does not know exactly the two new nodes")
        if not node.running.bootstrap.is_incomplete:
            raise Violation("Shape", f"{node.name} is not waiting for data")
    heal()
    if (
        harness.wait(lambda: not any(n.running.bootstrap.is_incomplete for n in harness.nodes), REJOIN_MS_MAX)
        is None
    ):
        raise Violation("Convergence", "the new nodes did not finish their copies")


def snapshot_transfer(seed: int) -> None:
    """A new node receives a snapshot in many blocks, while its peers accept writes."""
    harness = Harness(
        2, seed, Tuning(batch_bytes_max=1 << 10), checkers=[NodeClockIsHonest, WholeBeforeServing]
    )
    sources = list(harness.nodes)
    new = harness.add_node(2, [source.address for source in sources])
    for node in harness.nodes:
        harness.cluster.crash(node, is_power_loss=False)
        node.snapshot_rows_min = 1
    for source in sources:
        harness.cluster.start(source)
    harness.run(REPLICATION_MS)
    keys = [harness.write(harness.rng.choice(sources), f"old {number}") for number in range(100)]
    harness.run(REPLICATION_MS)
    harness.cluster.start(new)
    for number in range(50):
        keys.append(harness.write(harness.rng.choice(sources), f"new {number}"))
        harness.run(2)
    harness.run_and_check(JOIN_MS)
    if harness.count("snapshots_ingested") != 1:
        raise Violation("Shape", "the new node did not ingest a snapshot")
    if new.running.bootstrap.is_incomplete or not all(harness.has_key(new, key) for key in keys):
        raise Violation("Convergence", "the new node did not finish its copy")


def _start_foreign_node(harness: Harness, seeds: Sequence[SimNode]) -> SimNode:
    """Start an empty node outside the cluster under test."""
    node = harness.add_node(len(harness.nodes), [seed.address for seed in seeds])
    harness.cluster.oracle.foreign.nodes.add(node.name)
    harness.cluster.start(node)
    return node


def _settle(harness: Harness, *clusters: Sequence[SimNode]) -> None:
    """Write a key in each cluster, and wait until its nodes have stored it and have settled."""
    harness.run(REPLICATION_MS)
    keys = [(nodes, harness.write(nodes[0], f"key of {nodes[0].name}")) for nodes in clusters]

    def has_settled() -> bool:
        return all(n.has_settled_in_cluster and harness.has_key(n, key) for nodes, key in keys for n in nodes)

    if harness.wait(has_settled, JOIN_MS) is None:
        raise Violation("Shape", "a cluster did not settle")


def _check_rejected(harness: Harness) -> None:
    if not harness.count("strangers_met"):
        raise Violation("Shape", "no node rejected a node of another cluster")
