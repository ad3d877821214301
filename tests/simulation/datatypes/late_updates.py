"""Scenarios with delayed updates, skewed clocks and retries, which a partition alone cannot cause.

A frame is delivered *late* by saving it when a partition drops it, and handing it to its receiver afterwards.
"""

from collections.abc import Callable

from kvgossip.lab.sim.instant_cluster import InstantNode
from kvgossip.model.crdt.value import Value
from kvgossip.model.idempotency_record import idempotency_record_key
from kvgossip.model.ids import Key
from kvgossip.model.member import EPHEMERAL_TAG
from kvgossip.replica.writes.operations import DropCollection, Increment, Touch, Write
from tests.simulation.datatypes.cluster import DOWN_MS, ThreeNodeCluster
from tests.simulation.datatypes.partition_cases import KEY, MAP, X, Y
from tests.simulation.world.checker import Violation

COLLECTED_MS = 120_000
"""The time after which all tombstones have been garbage-collected."""


def late_touch(seed: int) -> None:
    """A touch that was concurrent with a delete arrives after the tombstone was collected."""
    cluster = ThreeNodeCluster(seed)
    node_a, node_b, node_c = cluster.nodes
    cluster.change(node_a, Write(KEY, Value(b"text")))
    cluster.heal()
    cluster.isolated = frozenset((node_a,))
    cluster.change(node_b, Write(KEY, None))
    cluster.change(node_a, Touch(KEY, 0))
    _deliver_late(cluster, node_a, node_c, KEY, None)


def late_increment(seed: int) -> None:
    """An increment that arrives after tombstone GC does not restore the deleted total."""
    cluster = ThreeNodeCluster(seed)
    node_a, node_b, node_c = cluster.nodes
    cluster.change(node_a, Increment(KEY, 5))
    cluster.heal()
    cluster.isolated = frozenset((node_a,))
    cluster.change(node_b, Write(KEY, None))
    cluster.change(node_a, Increment(KEY, 1))
    _deliver_late(cluster, node_a, node_c, KEY, "1")


def late_delete(seed: int) -> None:
    """A delete that arrives again after tombstone GC does not affect later increments."""
    cluster = ThreeNodeCluster(seed)
    node_a, node_b, node_c = cluster.nodes
    cluster.change(node_a, Increment(KEY, 5))
    cluster.heal()
    cluster.isolated = frozenset((node_c,))
    cluster.change(node_b, Write(KEY, None))
    cluster.advance(1_000)
    late = [frame for source, target, frame in cluster.dropped if (source, target) == (node_b, node_c)]
    assert late, "nothing was sent"
    cluster.heal()
    cluster.advance(COLLECTED_MS)
    cluster.change(node_a, Increment(KEY, 1))
    cluster.heal()
    for frame in late:
        cluster.deliver_late(node_b, node_c, frame)
    _expect(cluster, KEY, "1")


def concurrent_increment(seed: int) -> None:
    """A later PUT keeps an increment that it had not seen, even before the partition heals."""
    cluster = ThreeNodeCluster(seed)
    node_a, node_b, _ = cluster.nodes
    cluster.change(node_a, Write(KEY, Value(b"1")))
    cluster.heal()
    cluster.isolated = frozenset((node_a,))
    cluster.change(node_a, Increment(KEY, 2))
    cluster.advance(10)
    cluster.change(node_b, Write(KEY, Value(b"5")))
    cluster.advance(1_000)
    for source, target, frame in list(cluster.dropped):
        if (source, target) == (node_b, node_a):
            cluster.deliver_late(node_b, node_a, frame)
    value = cluster.read(node_a, KEY)
    if value is None or value.body != b"7":
        raise Violation("LateNews", f"{node_a.address} shows {value}, not 5 and the 2 that it has added")


def wrong_clock(seed: int) -> None:
    """A node whose clock is ahead drops a map. Later writes by other nodes survive."""
    cluster = ThreeNodeCluster(seed, skews_ms=(20_000, 0))
    ahead, other = cluster.nodes
    cluster.change(ahead, Write(X, Value(b"old")))
    cluster.change(ahead, Touch(MAP, 0))  # only a map with an expiry row can be dropped
    cluster.change(ahead, DropCollection(MAP))
    cluster.heal()
    cluster.change(other, Write(Y, Value(b"new")))
    cluster.change(other, Increment(X, 1))
    cluster.heal()
    _expect(cluster, X, "1")
    _expect(cluster, Y, "new")


def ttl_after_fast_clock(seed: int) -> None:
    """A TTL removes what a fast clock has stamped, and nothing that is written after it has run out."""
    cluster = ThreeNodeCluster(seed, skews_ms=(60_000, 0))
    ahead, other = cluster.nodes
    cluster.change(ahead, Write(X, Value(b"old")))
    cluster.change(ahead, Increment(KEY, 5))
    ahead.skew_ms = 0
    cluster.heal()
    _expect(cluster, KEY, "5")
    for key in (MAP, KEY):
        cluster.change(other, Touch(key, cluster.wall_ms(other) + 1_000))
    cluster.advance(2_000)
    cluster.change(other, Write(Y, Value(b"new")))
    cluster.change(other, Increment(KEY, 1))
    cluster.heal()
    for key, expected in ((X, None), (Y, "new"), (KEY, "1")):
        _expect(cluster, key, expected)


def ephemeral_member_returns(seed: int) -> None:
    """The write of an ephemeral node that was cut off and forgotten loses to a later delete."""
    cluster = ThreeNodeCluster(seed)
    other, _, worker = cluster.nodes
    worker.replica.set_tags((EPHEMERAL_TAG,), cluster.now(worker))
    worker.perform_effects()
    cluster.advance(5_000)
    cluster.isolate_and_forget(worker)
    cluster.change(worker, Write(KEY, Value(b"old")))
    cluster.advance(1_000)
    cluster.change(other, Write(KEY, None))
    cluster.advance(COLLECTED_MS)
    cluster.isolated = frozenset()
    cluster.advance(DOWN_MS)
    cluster.heal()
    _expect(cluster, KEY, None)


def expiry_with_hlc_ahead(seed: int) -> None:
    """A node's writes to a map expire with the map, even if its HLC is ahead of its wall clock."""
    cluster = ThreeNodeCluster(seed, skews_ms=(450, 0, 0))
    ahead, other, _ = cluster.nodes
    for key in (X, Y):
        cluster.change(other, Write(key, Value(b"1")))
        cluster.change(other, Touch(MAP, cluster.wall_ms(other) + 200))
        # Receiving this write moves the HLC of ``other`` 450 ms ahead, past the map's expiry time. The
        # increment below still happens before that time by the wall clock, so it must expire too.
        cluster.change(ahead, Write(KEY, Value(b"raises the stamps of all")))
        cluster.advance(50)
        cluster.change(other, Increment(Y if key == X else X, 1))
        cluster.advance(2_000)
        _expect(cluster, X, None)
        _expect(cluster, Y, None)
    # Here the HLC is past the expiry time even before the field and the TTL are written.
    cluster.change(ahead, Write(KEY, Value(b"raises the stamps of all")))
    cluster.advance(50)
    cluster.change(other, Write(X, Value(b"1")))
    cluster.change(other, Touch(MAP, cluster.wall_ms(other) + 200))
    cluster.advance(2_000)
    _expect(cluster, X, None)


def quick_touch(seed: int) -> None:
    """A touch replicates as quickly as any other write, alone or in a batch with another data type."""
    cluster = ThreeNodeCluster(seed)
    node_a, node_b, _ = cluster.nodes
    for other_writes in ([], [Write(X, Value(b"ada"))]):
        cluster.change(node_a, Write(KEY, Value(b"text", "", cluster.wall_ms(node_a) + 1_000)))
        cluster.advance(100)
        node_b.replica.write([Touch(KEY, 0), *other_writes], cluster.now(node_b))
        node_b.perform_effects()
        cluster.deliver()
        cluster.advance(1_500)
        _expect(cluster, KEY, "text")


def idempotent_retries(seed: int) -> None:
    """A retry is ignored where its idempotency record is known, but counts across a partition.

    A node that lacks the record applies the increment again, so the total is 3 + 4 + 4.
    """
    cluster = ThreeNodeCluster(seed)
    node_a, node_b, _ = cluster.nodes
    add = Increment(KEY, 3, idempotency_key=idempotency_record_key("order", KEY))
    for node in (node_a, node_a, node_b):
        cluster.change(node, add)
        cluster.heal()
    _expect(cluster, KEY, "3")
    other = Increment(KEY, 4, idempotency_key=idempotency_record_key("other order", KEY))
    cluster.isolated = frozenset((node_a,))
    cluster.change(node_a, other)
    cluster.change(node_b, other)
    cluster.heal()
    _expect(cluster, KEY, "11")


def expiry_while_member_removed(seed: int) -> None:
    """A counter and a map expire while a node is out of the cluster. That node's data expires with them."""
    cluster = ThreeNodeCluster(seed)
    node_a, _, absent = cluster.nodes
    expires_ms = cluster.wall_ms(node_a) + 60_000
    for change in (Increment(KEY, 1, expires_ms), Write(X, Value(b"ada")), Touch(MAP, expires_ms)):
        cluster.change(node_a, change)
    cluster.isolate_and_forget(absent)
    cluster.change(absent, Increment(KEY, 1))
    cluster.change(absent, Write(Y, Value(b"cart")))
    if seed // len(CASES) % 2:  # the absent node misses a delete, and returns behind the GC horizon
        cluster.change(node_a, Write(Key(KEY + b" too"), None))
    cluster.advance(COLLECTED_MS)
    cluster.isolated = frozenset()
    cluster.advance(DOWN_MS)
    for key in (KEY, X, Y):
        _expect(cluster, key, None)


def ttl_cleared_while_member_removed(seed: int) -> None:
    """A map's TTL is cleared while a node is out of the cluster. Its writes outlive the old TTL."""
    cluster = ThreeNodeCluster(seed)
    node_a, _, absent = cluster.nodes
    cluster.change(node_a, Write(X, Value(b"ada")))
    cluster.change(node_a, Touch(MAP, cluster.wall_ms(node_a) + 60_000))
    cluster.isolate_and_forget(absent)
    cluster.change(absent, Write(Y, Value(b"cart")))
    cluster.change(node_a, Touch(MAP, 0))
    for _ in range(6):  # unrelated deletes keep the GC horizon advancing
        cluster.change(node_a, Write(KEY, None))
        cluster.advance(COLLECTED_MS // 6)
    cluster.isolated = frozenset()
    cluster.advance(DOWN_MS)
    _expect(cluster, X, "ada")
    _expect(cluster, Y, "cart")


CASES: tuple[Callable[[int], None], ...] = (
    late_touch,
    late_increment,
    late_delete,
    concurrent_increment,
    wrong_clock,
    expiry_with_hlc_ahead,
    quick_touch,
    idempotent_retries,
    expiry_while_member_removed,
    ttl_cleared_while_member_removed,
    ttl_after_fast_clock,
    ephemeral_member_returns,
)


def run(seed: int) -> None:
    """Run the case that ``seed`` selects. Raises ``Violation``."""
    CASES[seed % len(CASES)](seed)


def _deliver_late(
    cluster: ThreeNodeCluster, sender: InstantNode, to: InstantNode, key: Key, expected: str | None
) -> None:
    """Heal, wait for tombstone GC, then deliver the dropped frames from ``sender`` to ``to``."""
    late = [frame for source, target, frame in cluster.dropped if (source, target) == (sender, to)]
    cluster.advance(1_000)
    # ``dropped`` keeps its earlier frames, so those are delivered twice.
    late += [frame for source, target, frame in cluster.dropped if (source, target) == (sender, to)]
    assert late, "nothing was sent"
    cluster.heal()
    cluster.advance(COLLECTED_MS)
    for frame in late:
        cluster.deliver_late(sender, to, frame)
    _expect(cluster, key, expected)
    cluster.heal()
    _expect(cluster, key, expected)


def _expect(cluster: ThreeNodeCluster, key: Key, expected: str | None) -> None:
    for node in cluster.nodes:
        actual = cluster.read_text(node, key)
        if actual != expected:
            raise Violation("LateNews", f"{node.address} shows {actual} of {key!r}, not {expected}")
