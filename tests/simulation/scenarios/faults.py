"""Scenarios with a single fault, which ``simulation check`` also injects, but judges only after a long run.

They apply the same checkers in a fraction of the time, which keeps the replay of their mutants short. Each
raises ``Violation``.
"""

from functools import partial
from unittest.mock import patch

from kvgossip.config import CHUNK_BYTES, Tuning
from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Kind, make_key
from kvgossip.replica.graceful_leave import LEAVE_TIMEOUT_MS
from kvgossip.replica.interface.status import WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.wire.codec import decode
from kvgossip.wire.messages import RumorPush
from tests.simulation.checkers.convergence import AvailableAlone, Convergence
from tests.simulation.checkers.deletes import LiveValuesStay
from tests.simulation.checkers.durability import CopiesAreReal, DurableBeforeSeen, LeavingHandsOver
from tests.simulation.checkers.identity import OneIdentityEach
from tests.simulation.checkers.node_clock import NodeClockIsHonest
from tests.simulation.checkers.writes import NoUnseenLoss, WritesSupersede
from tests.simulation.checkers.writes_cross_once import WritesCrossOnce
from tests.simulation.checkers.wrong_clocks_are_corrected import WrongClocksAreCorrected
from tests.simulation.clients.hub_writes import HubConnectsBranches
from tests.simulation.clients.session_clients import check_copies
from tests.simulation.experiments.harness import Harness
from tests.simulation.faults.operator import Operator
from tests.simulation.world.checker import Violation
from tests.simulation.world.network import BRANCHES, HUB, WanLink

NODE_COUNT = 3
KEY = make_key(Kind.KV, b"k")
SETTLE_MS = 30_000
"""Enough time to declare an unreachable node down, or to repair one that has returned."""
HOUR_MS = 3_600_000


def isolated_writer(seed: int) -> None:
    """A node that has declared all others down accepts a value of several chunks, and then rejoins."""
    harness = Harness(NODE_COUNT, seed, checkers=[AvailableAlone, Convergence])
    isolated, *others = harness.rng.sample(harness.nodes, NODE_COUNT)
    heal = harness.partition([isolated], others)
    harness.run(SETTLE_MS)
    value = Value(harness.rng.randbytes(3 * CHUNK_BYTES))
    harness.cluster.requests.write(isolated, KEY, value, None, lambda _: None)
    harness.run(1_000)
    heal()
    harness.run_and_check(SETTLE_MS)


def cloned_node(seed: int) -> None:
    """A second node starts from a copy of a running node's data directory."""
    harness = Harness(NODE_COUNT, seed, checkers=[OneIdentityEach])
    make_operator(harness).clone(harness.rng.choice(harness.nodes))
    harness.run_and_check(SETTLE_MS)


def restored_writer(seed: int) -> None:
    """A node returns to an old copy of its directory, and writes before a peer can tell it so."""
    harness = Harness(NODE_COUNT, seed, checkers=[DurableBeforeSeen])
    operator = make_operator(harness)
    restored, *others = harness.rng.sample(harness.nodes, NODE_COUNT)
    harness.write(restored, "before the backup")
    harness.run(500)
    backup = operator.back_up(restored)
    missing = harness.write(restored, "after the backup")
    harness.run(500)
    heal = harness.partition([restored], others)
    operator.restore(backup)
    harness.cluster.start(restored)
    harness.run(500)
    written = harness.write(restored, "after the restore")
    harness.run(500)
    if harness.has_key(restored, missing) or not harness.has_key(restored, written):
        raise Violation("Shape", "the node did not write while it lacked one of its own writes")
    heal()
    harness.run_and_check(SETTLE_MS)


def leaving_pair(seed: int) -> None:
    """Two nodes that reach only each other accept a write, and leave at the same time."""
    harness = Harness(NODE_COUNT, seed, checkers=[LeavingHandsOver])
    staying, *pair = harness.rng.sample(harness.nodes, NODE_COUNT)
    harness.partition([staying], pair)
    harness.write(pair[0], "k")
    harness.run(500)
    for node in pair:
        make_operator(harness).leave(node, lambda: None)
    if harness.wait(lambda: not any(node.is_up for node in pair), 4 * SETTLE_MS) is None:
        raise Violation("Shape", "the nodes did not leave")


def stopped_majority(seed: int) -> None:
    """Two of three nodes are stopped, and the third asks for a majority. They then return and leave."""
    harness = Harness(NODE_COUNT, seed, checkers=[CopiesAreReal])
    requests = harness.cluster.requests
    survivor, *others = harness.rng.sample(harness.nodes, NODE_COUNT)
    reports: list[WriteAckReport] = []
    for will_return in (True, False):
        for node in others:
            make_operator(harness).leave(node, lambda: None, will_return=will_return)
        harness.run(LEAVE_TIMEOUT_MS + 1_000)
        write = requests.write(survivor, KEY, Value(b"v"), None, lambda _: None)
        harness.run(500)
        requests.find_copies(survivor, write.dot, AckGoal(Quorum.MAJORITY), 500, reports.append)
        harness.run(1_000)
        for node in others:
            harness.cluster.start(node)
        harness.run(5_000)
    if [report.is_goal_reached for report in reports] != [False, True]:
        raise Violation("Shape", "the nodes that left still counted toward the majority")


def fast_clock(seed: int) -> None:
    """A wall clock jumps past the expiry of a value. Its node later loses the peers that corrected it."""
    tuning = Tuning(expired_kept_ms=1_000, frontier_interval_ms=2_000)
    harness = Harness(NODE_COUNT, seed, tuning, checkers=[WrongClocksAreCorrected, LiveValuesStay])
    cluster = harness.cluster
    fast, *others = harness.rng.sample(harness.nodes, NODE_COUNT)
    value = Value(b"v", expires_ms=cluster.history.wall_ms() + HOUR_MS)
    cluster.requests.write(fast, KEY, value, None, lambda _: None)
    harness.run(500)
    fast.clock.wall_offset_ms += 24 * HOUR_MS
    cluster.check_clocks()
    harness.run_and_check(SETTLE_MS)
    harness.partition([fast], others)
    harness.run_and_check(SETTLE_MS)


@patch("kvgossip.replica.membership.peer_selection.CROSS_ZONE_SHARE", 0.001)
def outvoted_clock(seed: int) -> None:
    """A node shares its zone with two slow clocks, and seldom probes the accurate majority elsewhere."""
    zones = ("a", "a", "a", "b", "b")
    harness = Harness(len(zones), seed, zones=zones, warmup_ms=0)
    cluster = harness.cluster
    cluster.checkers.append(WrongClocksAreCorrected(cluster.history, cluster.oracle))
    for slow in harness.nodes[:2]:
        slow.clock.wall_offset_ms -= HOUR_MS
    harness.run(SETTLE_MS)
    cluster.check_clocks()
    harness.run_and_check(0)


def future_write(seed: int) -> None:
    """A node overwrites a write of its only peer, whose clock is too far ahead for it to follow."""
    harness = Harness(2, seed, checkers=[WritesSupersede])
    fast, accurate = harness.rng.sample(harness.nodes, 2)
    fast.clock.wall_offset_ms += HOUR_MS
    for node in (fast, accurate):
        harness.write(node, "k")
        harness.run(500)
    harness.run_and_check(SETTLE_MS)


def crossing_writes(seed: int) -> None:
    """Two writes of a key cross on a slow link, so that the older one reaches the node of the newer one."""
    harness = Harness(2, seed, checkers=[NoUnseenLoss])
    harness.network.quality.delay_us = (100 * MS, 110 * MS)
    for node in harness.rng.sample(harness.nodes, 2):
        harness.write(node, "k")
        harness.run(20)
    harness.run_and_check(1_000)


def rejecting_disk(seed: int) -> None:
    """A disk rejects a client's write, and a peer's write whose copies are being counted."""
    harness = Harness(NODE_COUNT, seed, checkers=[DurableBeforeSeen, NodeClockIsHonest, CopiesAreReal])
    requests = harness.cluster.requests
    failing, healthy = harness.rng.sample(harness.nodes, 2)
    failing.disk.rejection_rate = 1.0
    harness.write(failing, "rejected")
    write = requests.write(healthy, KEY, Value(b"v"), None, lambda _: None)
    harness.run(500)
    requests.find_copies(healthy, write.dot, None, 1_000, partial(check_copies, harness.cluster))
    harness.run(2_000)
    failing.disk.rejection_rate = 0.0
    harness.run_and_check(SETTLE_MS)


def blocked_branches(seed: int) -> None:
    """The links between the branches fail, so that they reach each other only through the hub."""
    zones = (HUB, *BRANCHES)
    harness = Harness(len(zones), seed, zones=zones, wan_link=WanLink(20 * MS, 10_000_000))
    HubConnectsBranches(harness.cluster).run([KEY], harness.rng)


def broken_zone_link(seed: int) -> None:
    """A writer cannot reach one node of its zone, so another forwards the writes as rumors.

    Those are batches, except with odd seeds, which have no ring, and use single-key rumors.
    """
    tuning = Tuning(rumor_ring=False, own_fanout=1) if seed % 2 else Tuning()
    zones = ("a", "a", "a", "b", "b")
    wan_link = WanLink(20 * MS, 10_000_000)
    harness = Harness(len(zones), seed, tuning, zones=zones, wan_link=wan_link, checkers=[WritesCrossOnce])
    writer, forwarder, unreachable = harness.rng.sample(harness.nodes[:3], 3)
    forwarded: list[RumorPush] = []

    def record_rumor(source: Address, target: Address, data: bytes, _arrival_us: int | None) -> None:
        if (source, target) == (forwarder.address, unreachable.address):
            message = decode(data)
            if isinstance(message, RumorPush) and message.entries:
                forwarded.append(message)

    harness.network.on_frame = record_rumor
    harness.partition([writer], [unreachable])
    for number in range(10):
        harness.write(writer, f"k{number}")
        harness.run(500)
    if not forwarded:
        raise Violation("Shape", "no write was forwarded as a rumor")


def spoke_leads_gc(seed: int) -> None:
    """The member whose turn it is to lead tombstone GC reaches only one other node of its zone, the hub."""
    harness = Harness(NODE_COUNT, seed, Tuning(frontier_interval_ms=6_000))
    spoke, hub, other = sorted(harness.nodes, key=lambda node: node.running.status().replica)
    key = harness.write(hub, "k")
    harness.run(1_000)
    harness.partition([spoke], [other])
    harness.network.quality.delay_us = (300 * MS, 310 * MS)  # a round then outlasts the spoke's next poll
    harness.cluster.requests.write(hub, key, None, None, lambda _: None)
    harness.run(2_000)
    if (
        harness.wait(lambda: not any(node.running.rows.get(key) for node in harness.nodes), 20_000, 100)
        is None
    ):
        raise Violation("SpaceComesBack", "the hub has not completed a round in its turn")


def make_operator(harness: Harness) -> Operator:
    """Return an operator whose new nodes have all current nodes as their seeds."""
    seeds = [node.address for node in harness.nodes]
    return Operator(harness.cluster, lambda view: harness.make_node(len(harness.nodes), seeds, view=view))
