"""Scenarios in which a node has received only some of its peers' writes, and must not claim the others.

Each scenario has one checker. In ``simulation check``, the situation is rare or another checker fails first.
"""

from collections.abc import Mapping
from random import Random

from kvgossip.config import Tuning
from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Kind, make_key
from kvgossip.wire.codec import decode
from kvgossip.wire.messages import ChunkAsk, ClockShare, Fetched, RumorPush
from tests.simulation.checkers.durability import DurableBeforeSeen
from tests.simulation.checkers.node_clock import NodeClockIsHonest
from tests.simulation.checkers.sessions import MonotonicReads, ReadYourWrites
from tests.simulation.clients.session_clients import SessionClients
from tests.simulation.experiments.harness import Harness
from tests.simulation.world.checker import Violation
from tests.simulation.world.fault import Fault

NODE_COUNT = 3
LARGE_BYTES = Tuning().inline_bytes_max + 1
"""A value of this size is fetched in chunks, after the message that announces it."""
REPLICATION_MS = 500
REPAIR_MS_MAX = 120_000
PARTITION_MS = 30_000
SLOW_LINK_US = (10 * MS, 20 * MS)
"""A network delay with which a commit ends before a chunk arrives."""


def rejected_fetch(seed: int) -> None:
    """A node rejects large entries that exceed its memory limit for transfers. Raises ``Violation``."""
    tuning = Tuning(transfer_bytes_max=3 * LARGE_BYTES)
    harness = Harness(NODE_COUNT, seed, tuning, checkers=[NodeClockIsHonest])
    _diverge(harness, {b"large %d" % number: LARGE_BYTES for number in range(12)})
    _wait_for_repair(harness)


def refused_commit(seed: int) -> None:
    """The commit of a message's small entry fails while its large one is in transit. Raises ``Violation``."""
    harness = Harness(NODE_COUNT, seed, checkers=[NodeClockIsHonest])
    disks = {node.address: node.disk for node in harness.nodes}

    def fail_disk_of_fetcher(source: Address, _target: Address, data: bytes, _arrival_us: int | None) -> None:
        if isinstance(decode(data), ChunkAsk):
            disks[source].rejection_rate = 1.0

    _diverge(harness, {b"small": 10, b"large": LARGE_BYTES})
    harness.network.quality.delay_us = SLOW_LINK_US
    harness.network.on_frame = fail_disk_of_fetcher
    if harness.wait(lambda: harness.injected[Fault.COMMIT_REFUSED] > 0, REPAIR_MS_MAX, step_ms=1) is None:
        raise Violation("Shape", "no commit failed during a transfer")
    harness.network.on_frame = None
    for disk in disks.values():
        disk.rejection_rate = 0.0
    _wait_for_repair(harness)


def delta_transfer(seed: int) -> None:
    """A delta transfer repairs the small entries, and skips a large one. Raises ``Violation``."""
    harness = Harness(NODE_COUNT, seed, checkers=[NodeClockIsHonest])
    for node in harness.nodes:
        node.delta_dots_min = 2
    delta_messages: list[Fetched] = []

    def record_delta(_source: Address, _target: Address, data: bytes, _arrival_us: int | None) -> None:
        if isinstance(message := decode(data), Fetched) and message.delta_after and message.entries:
            delta_messages.append(message)

    _diverge(harness, {b"large": LARGE_BYTES, b"small 1": 10, b"small 2": 10, b"small 3": 10})
    harness.network.on_frame = record_delta
    _wait_for_repair(harness)
    if not delta_messages:
        raise Violation("Shape", "no delta transfer took place")


def quick_overwrite(seed: int) -> None:
    """A key is overwritten during gossip, and the writer's next write arrives late. Raises ``Violation``."""
    harness = Harness(NODE_COUNT, seed, checkers=[NodeClockIsHonest])
    harness.network.quality.delay_us = SLOW_LINK_US
    writer = harness.rng.choice(harness.nodes)
    for _ in range(3):
        harness.write(writer, "overwritten")
    large_value = Value(bytes(LARGE_BYTES))
    harness.cluster.requests.write(writer, make_key(Kind.KV, b"large"), large_value, None, lambda _: None)
    harness.run(REPLICATION_MS)
    _wait_for_repair(harness)


def two_tombstones(seed: int) -> None:
    """Nodes differ only in the tombstone of one key, and gossip is lost. Raises ``Violation``."""
    harness = Harness(2, seed, checkers=[NodeClockIsHonest])
    key = harness.write(harness.nodes[0], "k")
    harness.run(REPLICATION_MS)
    harness.network.intercept = _lose_gossip
    heal = harness.partition(harness.nodes[:1], harness.nodes[1:])
    for node in harness.rng.sample(harness.nodes, 2):
        harness.cluster.requests.write(node, key, None, None, lambda _: None)
        harness.run(REPLICATION_MS)
    first, second = (node.running.rows.get(key) for node in harness.nodes)
    if first == second or not all(entry is not None and entry.is_tombstone for entry in (first, second)):
        raise Violation("Shape", "the nodes do not have two different tombstones")
    heal()
    if (
        harness.wait(lambda: len({node.running.rows.get(key) for node in harness.nodes}) == 1, REPAIR_MS_MAX)
        is None
    ):
        raise Violation("Convergence", "anti-entropy did not replace the older tombstone")
    _wait_for_repair(harness)


def write_during_exchange(seed: int) -> None:
    """A responder commits a write after the last comparison, and gossip is lost. Raises ``Violation``."""
    harness = Harness(2, seed, checkers=[NodeClockIsHonest])
    nodes = {node.address: node for node in harness.nodes}
    was_committed_in_time: list[bool] = []

    def write_at_responder(_source: Address, target: Address, data: bytes, arrival_us: int | None) -> None:
        if arrival_us is None or not isinstance(decode(data), ClockShare):
            return
        harness.network.on_frame = None
        responder, key = nodes[target], make_key(Kind.KV, b"late")
        harness.scheduler.after(
            0, lambda: harness.cluster.requests.write(responder, key, Value(b"v"), None, lambda _: None)
        )
        harness.scheduler.at(
            arrival_us, lambda: was_committed_in_time.append(harness.has_key(responder, key))
        )

    harness.network.quality.delay_us = SLOW_LINK_US
    harness.network.intercept = _lose_gossip
    harness.network.on_frame = write_at_responder
    harness.write(harness.rng.choice(harness.nodes), "early")
    if harness.wait(lambda: any(was_committed_in_time), REPAIR_MS_MAX) is None:
        raise Violation("Shape", "no write was committed just before the nodes swapped their clocks")
    harness.run(REPLICATION_MS)
    _wait_for_repair(harness)


def rewritten_rumor(seed: int) -> None:
    """A key is rewritten while its rumor waits to be sent. Raises ``Violation``."""
    tuning = Tuning(fanout=1)  # unlike a batch, a single-key rumor reads its row when it is sent
    harness = Harness(NODE_COUNT, seed, tuning, checkers=[DurableBeforeSeen])
    writer = harness.rng.choice(harness.nodes)
    for _ in range(50):
        harness.write(writer, "rewritten")
        harness.run(1)
    _wait_for_repair(harness)


def roaming_session(seed: int) -> None:
    """Clients with session tokens move between the sides of a partition. Raises ``Violation``."""
    harness = Harness(NODE_COUNT, seed, checkers=[ReadYourWrites])
    isolated, *others = harness.rng.sample(harness.nodes, NODE_COUNT)
    harness.partition([isolated], others)
    clients = SessionClients(
        harness.cluster,
        isolated.secret,
        lambda name: Random(f"{seed} {name}"),
        keys=[make_key(Kind.KV, b"k")],
        count=4,
        reader_count=0,
    )
    clients.start()
    harness.run(PARTITION_MS)


def collected_delete(seed: int) -> None:
    """Sessions see a key vanish without a tombstone, and meet a node that has it. Raises ``Violation``."""
    harness = Harness(NODE_COUNT, seed, Tuning(frontier_interval_ms=1_000), checkers=[MonotonicReads])
    cluster = harness.cluster
    isolated, *others = harness.rng.sample(harness.nodes, NODE_COUNT)
    key = harness.write(isolated, "k")
    harness.run(REPLICATION_MS)
    harness.partition([isolated], others)
    SessionClients(
        cluster, isolated.secret, lambda name: Random(f"{seed} {name}"), keys=[key], count=0, reader_count=20
    ).start()
    harness.run(PARTITION_MS)
    now = others[0].now(harness.scheduler.now_us)
    is_forgotten = others[0].running.forget(isolated.running.status().replica, now)
    assert is_forgotten, "the isolated node is not down"
    cluster.requests.write(others[0], key, None, None, lambda _: None)
    harness.run(PARTITION_MS)
    if any(node.disk.store.get(key) is not None for node in others):
        raise Violation("Shape", "the tombstone was not collected")


def _diverge(harness: Harness, value_bytes_by_name: Mapping[bytes, int]) -> None:
    """Write each key on both sides of a partition, and leave the repair to anti-entropy.

    The keys are multi-value registers, so each side needs the other's write, whichever starts the exchange.
    """
    cluster = harness.cluster
    isolated, *others = harness.rng.sample(harness.nodes, NODE_COUNT)
    heal = harness.partition([isolated], others)
    for name, value_bytes in value_bytes_by_name.items():
        for node in (isolated, others[0]):
            value = Value(node.name.encode().ljust(value_bytes, b"."))
            cluster.requests.write(node, make_key(Kind.MV, name), value, None, lambda _: None)
        harness.run(REPLICATION_MS)
    # A restart discards the pending gossip, which would otherwise deliver the writes.
    for node in harness.nodes:
        cluster.crash(node, is_power_loss=False)
        cluster.start(node)
    heal()


def _lose_gossip(_source: Address, _target: Address, data: bytes) -> bytes | None:
    return None if isinstance(decode(data), RumorPush) else data


def _wait_for_repair(harness: Harness) -> None:
    def has_converged() -> bool:
        return len({node.disk.store.tree.root.sum for node in harness.nodes}) == 1

    if harness.wait(has_converged, REPAIR_MS_MAX) is None:
        raise Violation("Convergence", "anti-entropy did not complete the repair")
    for checker in harness.cluster.checkers:
        checker.on_settled(harness.cluster.states())
