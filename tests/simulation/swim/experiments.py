"""Experiments on SWIM failure detection and recovery.

Each experiment builds a cluster, injects a fault, checks its invariants and returns metrics. It raises
``Violation`` if an invariant fails. The default sizes are small, for the test suite and the mutants;
``swim_report.py`` runs the full sizes. Function names are arguments of ``simulation members``.

``seed`` is the random seed, ``nodes`` the size of the cluster, and ``percent`` the rate of message loss.
"""

from kvgossip.model.ids import Address
from kvgossip.model.member import MemberState
from kvgossip.replica.membership.peer_selection import CROSS_ZONE_SHARE
from tests.simulation.swim.cluster import MemberCluster
from tests.simulation.swim.node import MemberNode
from tests.simulation.world.checker import Violation
from tests.simulation.world.fault import Fault
from tests.simulation.world.network import links_between

Metrics = dict[str, float]

WARMUP_MS = 5_000
DETECT_MS_MAX = 10_000
"""Time limit for up to 100 nodes to mark a crashed node down. Detection time is O(log n)."""
LARGE_DETECT_MS_MAX = 15_000
"""The same limit for more than 100 nodes."""
SUSPECT_MS_MAX = 5_000
"""Time limit from a crash to the first suspicion."""
RETURN_MS_MAX = 5_000
"""Time limit for the member tables to catch up after a frozen or isolated node returns."""
HEAL_MS_MAX = 3_000
"""Time limit for all nodes to see each other as alive after a partition heals."""
JOIN_MS_MAX = 2_000
"""Time limit for a new or restarted node to be seen as alive everywhere."""
HEAL_GRACE_MS = 450
"""A node may be declared down this long after a heal, if the partition dropped its last ping."""
TIMEOUT_MS = 30_000
"""How long to wait for a condition that must hold eventually."""


def loss(seed: int, nodes: int = 10, percent: int = 50, seconds: int = 30) -> Metrics:
    """Messages are lost at random. No live node is declared down, and none stays suspected afterwards."""
    cluster = MemberCluster(nodes, seed)
    cluster.network.quality.loss = percent / 100
    for _ in range(seconds):
        cluster.run(1_000)
        if nodes <= 20:
            cluster.check()
    assert cluster.injected[Fault.LOSS]
    check_no_false_down(cluster)
    frames_per_s = cluster.sent_frames().total() / nodes / seconds
    sent_per_s = cluster.sent_bytes() / nodes / seconds
    cluster.network.quality.loss = 0
    settled_ms = wait_all_alive(cluster, TIMEOUT_MS)
    return {
        "live nodes declared down": len(cluster.false_downs()),
        "suspicions refuted": sum(node.membership.table.refuted_count for node in cluster.nodes),
        "highest incarnation": max(node.incarnation for node in cluster.nodes),
        "frames/s per node": frames_per_s,
        "bytes/s per node": sent_per_s,
        "all alive after the loss, s": settled_ms / 1000,
    }


def crash(seed: int, nodes: int = 10) -> Metrics:
    """One node crashes. It is suspected quickly at any cluster size, and all nodes mark it down in time.

    Then it restarts, and all nodes must see it as alive again.
    """
    cluster = MemberCluster(nodes, seed)
    cluster.run(WARMUP_MS + cluster.rng.randrange(1_000))
    victim = cluster.rng.choice(cluster.nodes)
    cluster.crash(victim)
    started_ms = cluster.now_ms
    down_ms = cluster.run_until(lambda: cluster.all_see_state(victim.replica, MemberState.DOWN), TIMEOUT_MS)
    suspected_ms = min(
        (change.at_ms for change in cluster.table_changes if change.kind == "suspect"),
        default=started_ms + TIMEOUT_MS,
    )
    check_no_false_down(cluster)
    check_within("DetectedInTime", "first suspicion", suspected_ms - started_ms, SUSPECT_MS_MAX)
    limit_ms = DETECT_MS_MAX if nodes <= 100 else LARGE_DETECT_MS_MAX
    check_within("DetectedInTime", "down everywhere", down_ms, limit_ms)
    restarted = cluster.restart(victim)
    alive_ms = wait_all_alive(cluster, JOIN_MS_MAX, "restarted, alive everywhere")
    assert restarted.is_running
    return {
        "first suspicion, s": (suspected_ms - started_ms) / 1000,
        "down everywhere, s": (down_ms or 0) / 1000,
        "restarted, alive everywhere, s": alive_ms / 1000,
        "largest message, B": cluster.frame_bytes_max,
    }


def freeze(seed: int, nodes: int = 10, seconds: int = 60, percent: int = 30) -> Metrics:
    """A node freezes and resumes. It suspects no other node as a result, and is soon seen as alive again.

    Message loss before the freeze makes it likely that the node is waiting for an ack when it freezes.
    """
    cluster = MemberCluster(nodes, seed)
    cluster.network.quality.loss = percent / 100
    cluster.run(WARMUP_MS + cluster.rng.randrange(2_000))
    victim = cluster.rng.choice(cluster.nodes)
    cluster.freeze(victim)
    cluster.run(seconds * 1_000)
    cluster.network.quality.loss = 0
    cluster.run(WARMUP_MS)
    down_count = sum(node.state_of(victim.replica) is MemberState.DOWN for node in cluster.nodes)
    woke_ms = cluster.now_ms
    timer_changes = cluster.thaw(victim, timer_first=cluster.rng.random() < 0.5)
    if timer_changes:
        raise Violation(
            "StallBlamesNobody", f"its timers changed its table before any frame: {timer_changes[0]}"
        )
    alive_ms = wait_all_alive(cluster, RETURN_MS_MAX, "awake, alive everywhere")
    cluster.run(RETURN_MS_MAX)
    check_no_false_down(cluster, woke_ms)
    if nodes > 1:
        _freeze_during_suspicion(cluster)
    return {"nodes that marked it down": down_count, "alive everywhere after, s": alive_ms / 1000}


def _freeze_during_suspicion(cluster: MemberCluster) -> None:
    """Check that a suspicion's timeout is paused while the suspecting node is frozen."""
    observer, suspect = cluster.rng.sample(cluster.nodes, 2)
    cluster.crash(suspect)
    cluster.run_until(lambda: observer.state_of(suspect.replica) is MemberState.SUSPECT, TIMEOUT_MS)
    suspicion = observer.membership.table.suspects[suspect.replica]
    stall_ms = 10_000
    cluster.freeze(observer)
    cluster.run(stall_ms)
    cluster.thaw(observer, timer_first=True)
    # On waking, the node must have moved the start of the suspicion forward by about the length of the stall.
    if cluster.now_ms - suspicion.started_ms > stall_ms // 2:
        raise Violation("StallBlamesNobody", "the stall counted toward a suspicion timeout")


def partition(seed: int, nodes: int = 24, seconds: int = 60) -> Metrics:
    """The cluster is split in half, and a node on each side restarts. All reconnect after the heal."""
    cluster = MemberCluster(nodes, seed)
    cluster.run(WARMUP_MS)
    left, right = cluster.nodes[: nodes // 2], cluster.nodes[nodes // 2 :]
    heal = cluster.network.partition(links_between(left, right))
    cluster.run(seconds * 1_000)
    for half in (left, right):
        victim = cluster.rng.choice(half)
        cluster.crash(victim)
        cluster.run(500)
        cluster.restart(victim)
    cluster.run(WARMUP_MS)
    assert cluster.injected[Fault.PARTITION]
    down_count = sum(a.state_of(b.replica) is MemberState.DOWN for a in left for b in right)
    started_ms = cluster.now_ms
    heal()
    alive_ms = wait_all_alive(cluster, HEAL_MS_MAX, "healed, all alive everywhere")
    agree_ms = cluster.run_until(cluster.all_agree, TIMEOUT_MS)
    check_within("TablesAgree", "healed, all tables equal", agree_ms, TIMEOUT_MS)
    check_no_false_down(cluster, started_ms + HEAL_GRACE_MS)
    cluster.check()
    return {
        "fraction marked down before the heal": down_count / (len(left) * len(right)),
        "all alive everywhere after, s": alive_ms / 1000,
        "all tables equal after, s": (agree_ms or 0) / 1000,
    }


def hearsay(seed: int, nodes: int = 6) -> Metrics:
    """A node restarts while another is partitioned. They never reconnect, so others must relay the update."""
    cluster = MemberCluster(nodes, seed)
    cluster.run(WARMUP_MS)
    absent, restarting = cluster.rng.sample(cluster.nodes, 2)
    # This link is blocked twice, so it stays blocked when the second partition heals.
    cluster.network.partition(links_between([absent], [restarting]))
    others = [node for node in cluster.nodes if node is not absent]
    heal = cluster.network.partition(links_between([absent], others))
    cluster.run(WARMUP_MS)
    cluster.crash(restarting)
    cluster.run(1_000)
    restarted = cluster.restart(restarting)
    cluster.run(TIMEOUT_MS)
    heal()
    known_ms = cluster.run_until(
        lambda: absent.membership.table.find(restarted.replica) == restarted.me, TIMEOUT_MS
    )
    check_within("TablesAgree", "back, knows of the restart", known_ms, RETURN_MS_MAX)
    return {"update relayed after, s": (known_ms or 0) / 1000}


def rejoin(seed: int, nodes: int = 8) -> Metrics:
    """Nodes move, leave and return under message loss. All member tables end up identical and correct."""
    cluster = MemberCluster(nodes, seed)
    rng = cluster.rng
    cluster.network.quality.loss = rng.choice([0.0, 0.1, 0.3])
    # Delay 2% of the frames, some by seconds, so that old updates arrive after newer ones.
    cluster.network.quality.tail = 0.02
    for step in range(12):
        cluster.run(rng.randrange(200, 6_000))
        cluster.check()
        node = rng.choice(cluster.nodes)
        if not node.is_running:
            new_address = Address(f"10.1.{step}.1:7001")
            cluster.restart(node, new_address if rng.random() < 0.5 else None)
        elif len(cluster.running) > nodes // 2:
            cluster.leave(node) if rng.random() < 0.3 else cluster.crash(node)
    for node in cluster.nodes:
        if not node.is_running:
            cluster.restart(node)
    cluster.network.quality.loss = cluster.network.quality.tail = 0.0
    alive_ms = wait_all_alive(cluster, TIMEOUT_MS)
    agree_ms = cluster.run_until(cluster.all_agree, TIMEOUT_MS)
    check_within("TablesAgree", "calm, all tables equal", agree_ms, TIMEOUT_MS)
    cluster.check()
    for node in cluster.nodes:
        for other in cluster.nodes:
            if other is not node and node.membership.table.find(other.replica) != other.me:
                raise Violation("TablesAgree", f"{node.address} holds an old record of {other.address}")
    return {"all alive everywhere after, s": alive_ms / 1000, "tables equal after, s": (agree_ms or 0) / 1000}


def join(seed: int, nodes: int = 20) -> Metrics:
    """A new node starts with only the seed addresses. It soon knows all members, and all of them know it."""
    cluster = MemberCluster(nodes, seed)
    cluster.run(WARMUP_MS)
    new = cluster.join()
    started_ms = cluster.now_ms
    known_ms = cluster.run_until(lambda: len(new.membership.table.peers) == nodes, TIMEOUT_MS)
    alive_ms = wait_all_alive(cluster, JOIN_MS_MAX + 10 * nodes, "joined, alive everywhere")
    return {
        "knows all members after, s": (known_ms or 0) / 1000,
        "alive everywhere after, s": (cluster.now_ms - started_ms if alive_ms else known_ms or 0) / 1000,
        "largest message, B": cluster.frame_bytes_max,
    }


def zones(seed: int, nodes: int = 24, far_ms: int = 40) -> Metrics:
    """One of three distant zones is partitioned and returns. Idle traffic between zones stays bounded."""
    cluster = MemberCluster(nodes, seed, zones=("a", "b", "c"), cross_zone_delay_us=far_ms * 1_000)
    cluster.run(20_000)
    if any(change.kind in ("suspect", "down") for change in cluster.table_changes):
        raise Violation("NoFalseDown", f"a calm cluster of zones: {cluster.table_changes[0]}")
    idle_share = cluster.cross_zone_bytes / cluster.sent_bytes()
    if idle_share > 1.5 * CROSS_ZONE_SHARE:
        raise Violation("CrossZoneBounded", f"{idle_share:.0%} of an idle cluster's bytes cross zones")
    victim = cluster.nodes[-1]
    cluster.crash(victim)
    down_ms = cluster.run_until(lambda: cluster.all_see_state(victim.replica, MemberState.DOWN), TIMEOUT_MS)
    check_within("DetectedInTime", "down in all zones", down_ms, DETECT_MS_MAX + 5_000)
    cluster.restart(victim)
    wait_all_alive(cluster, 2 * JOIN_MS_MAX, "restarted, alive in all zones")
    zone = [node for node in cluster.nodes if node.membership.table.local_member.zone == "a"]
    others = [node for node in cluster.nodes if node not in zone]
    heal = cluster.network.partition(links_between(zone, others))
    cluster.run(60_000)
    heal()
    started_ms, cross_zone, total = cluster.now_ms, cluster.cross_zone_bytes, cluster.sent_bytes()
    alive_ms = wait_all_alive(cluster, HEAL_MS_MAX, "zone is back, all alive everywhere")
    check_no_false_down(cluster, started_ms + HEAL_GRACE_MS)
    return {
        "share of bytes between zones, idle": idle_share,
        "share of bytes between zones, in the heal": (cluster.cross_zone_bytes - cross_zone)
        / (cluster.sent_bytes() - total),
        "crash: down in all zones, s": (down_ms or 0) / 1000,
        "all alive after a 60 s zone partition, s": alive_ms / 1000,
    }


# -- invariant checks


def check_no_false_down(cluster: MemberCluster, since_ms: int = 0) -> None:
    false_downs = cluster.false_downs(since_ms)
    if false_downs:
        raise Violation("NoFalseDown", f"{len(false_downs)} times; first {false_downs[0]}")


def check_within(invariant: str, description: str, elapsed_ms: int | None, limit_ms: int) -> None:
    """Raise ``Violation`` if a wait took longer than ``limit_ms``, or timed out (``elapsed_ms`` is None)."""
    if elapsed_ms is None or elapsed_ms > limit_ms:
        elapsed = "never" if elapsed_ms is None else f"{elapsed_ms} ms"
        raise Violation(invariant, f"{description}: {elapsed}, not {limit_ms} ms")


def wait_all_alive(
    cluster: MemberCluster, limit_ms: int, description: str = "calm, all alive everywhere"
) -> int:
    """Run until all nodes see each other as alive, and return the elapsed ms. Raises ``Violation``."""
    elapsed_ms = cluster.run_until(cluster.all_alive, limit_ms)
    if elapsed_ms is None:
        raise Violation(
            "AllAliveAgain", f"{description}: not within {limit_ms} ms, {_describe_missing(cluster)}"
        )
    return elapsed_ms


def _describe_missing(cluster: MemberCluster) -> str:

    def describe_state(observer: MemberNode, subject: MemberNode) -> str:
        peer = observer.membership.table.peers.get(subject.replica)
        return "unknown" if peer is None else f"{peer.claim}, {'' if peer.is_confirmed else 'un'}proven"

    for observer in cluster.running:
        for subject in cluster.running:
            generation = subject.membership.table.local_member.generation
            if subject is not observer and not observer.sees_alive(subject.replica, generation):
                return f"{observer.address} holds {subject.address} {describe_state(observer, subject)}"
    return "nobody is missing"
