"""Anti-entropy between replicas: one exchange at a time delivers entries, and partitions heal fast."""

from collections.abc import Callable

import pytest

from kvgossip.config import CLOCK_RANGES_MAX
from kvgossip.errors import StoreFullError
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import key_hash
from kvgossip.model.ids import Address, Key
from kvgossip.replica.interface.effects import ArrivalPath, Arrived, Send
from kvgossip.replica.writes import staging_area
from kvgossip.replica.writes.operations import Write
from kvgossip.store import memory
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import ManualReplica, kv, mv, roots, run, start_cluster, with_tuning
from tests.suites import cases


class RepairedEntryCounter:
    """Counts the entries that anti-entropy sends. Pass it to ``run`` as ``drops``."""

    def __init__(self) -> None:
        self.count = 0

    def __call__(self, send: object) -> bool:
        message = codec.decode(send.data)  # type: ignore[attr-defined]
        if isinstance(message, messages.Fetched | messages.Give | messages.Compared):
            self.count += len(message.entries)
        return False


@pytest.mark.slow
def test_joining_node_receives_each_entry_about_once() -> None:
    nodes = [ManualReplica(f"n{i}", seeds=["n0"]) for i in range(4)]
    run(nodes, 100)
    for i in range(600):
        nodes[i % 4].write(kv(f"k{i}"), b"x" * 50)
        run(nodes, 1)
    run(nodes, 500)
    assert len(roots(nodes)) == 1
    repaired = RepairedEntryCounter()
    joiner = ManualReplica("new", seeds=["n0"])
    joiner.ms = nodes[0].ms
    run([*nodes, joiner], 3_000, drops=repaired)
    assert len(roots([*nodes, joiner])) == 1
    assert 600 <= repaired.count <= 700


@pytest.mark.parametrize(("count", "least", "most"), [(16, 16, 16), (200, 6, 30)])
def test_only_some_of_many_new_peers_are_synced_immediately(count: int, least: int, most: int) -> None:
    """Two hundred simultaneous exchanges would overload a joining node, and make peers suspect it."""
    node = ManualReplica("n1")
    exchanges, scheduler = node.replica.exchanges, node.replica.exchanges.scheduler
    peers = [Address(f"{'am'[i % 2]}{i}:1") for i in range(count)]
    scheduler.set_targets(peers)
    for peer in peers:
        exchanges.handle_peer_alive(peer, node.ms)
    scheduled = (
        len(scheduler._queue.requested) + len(scheduler._queue.postponed) + (scheduler.current is not None)
    )
    assert least <= scheduled <= most


@pytest.mark.slow
def test_healed_partition_converges_quickly_with_about_one_transfer_per_entry_and_node() -> None:
    nodes = [ManualReplica(f"n{i}", seeds=["n0"]) for i in range(6)]
    run(nodes, 200)
    left = {node.address for node in nodes[:3]}
    partition = {"is_on": True}
    by_address = {node.address: node for node in nodes}

    for index, node in enumerate(nodes):  # both sides write before they notice the partition
        for i in range(100):
            node.put(kv(f"{index}/{i}"), b"x" * 50)
    assert len(by_address) == 6

    def crosses(sender: ManualReplica, send: object) -> bool:
        return partition["is_on"] and (sender.address in left) != (send.to in left)  # type: ignore[attr-defined]

    for _ in range(8_000):
        for node in nodes:
            node.advance(1)
            node.commit()
        for node in nodes:
            sends, node.sends = node.sends, []
            for send in sends:
                if not crosses(node, send):
                    by_address[send.to].receive_bytes(node, send.data)
    assert len(roots(nodes)) == 2
    partition["is_on"] = False
    repaired = RepairedEntryCounter()
    healed_ms = nodes[0].ms
    while len(roots(nodes)) > 1:
        run(nodes, 10, drops=repaired)
        assert nodes[0].ms < healed_ms + 5_000, "not converged 5 s after the heal"
    missing = 6 * 300  # each of six nodes lacked the other side's 300 entries
    assert repaired.count <= 1.5 * missing


def test_concurrent_writes_on_both_sides_become_siblings_everywhere() -> None:
    n1, n2 = start_cluster(2, 100, start=1)
    n1.put(mv("a"), b"left")
    n2.put(mv("a"), b"right")
    run([n1, n2], 2_000)
    assert sorted(n1.bodies(mv("a"))) == sorted(n2.bodies(mv("a"))) == [b"left", b"right"]


@pytest.mark.slow
def test_bootstrap_converges_even_if_the_node_clock_hits_its_interval_limit() -> None:
    source, joiner = ManualReplica("n1"), ManualReplica("n2", seeds=["n1"], start=2)
    source.commit()
    source.apply_all([Write(kv(f"{number}"), Value(b"v")) for number in range(12_000)])
    seen: list[tuple[int, int, int]] = []

    def observe(_: Send) -> bool:
        ranges = joiner.replica.group_commit.committed_clock.ranges.get(
            source.replica.group_commit.writer.id, ()
        )
        seen.append((joiner.store.tree.root.row_count, joiner.store.tree.leaf_count, len(ranges)))
        return False

    run([source, joiner], 2_000, drops=observe)
    assert len(roots([source, joiner])) == 1
    assert joiner.replica.group_commit.committed_clock == source.replica.group_commit.committed_clock
    assert any(range_count == CLOCK_RANGES_MAX for _, _, range_count in seen)
    assert any(rows < 8_192 and leaves == 12_000 // 32 for rows, leaves, _ in seen), "the tree grew late"
    joiner.store.check_invariants()


@pytest.mark.slow
def test_node_that_cannot_commit_does_not_block_convergence_of_the_others() -> None:
    nodes = [ManualReplica(f"n{i}", seeds=["n0"]) for i in range(3)]
    run(nodes, 200)
    full = nodes[1]
    for i in range(20):
        nodes[0].put(kv(f"left/{i}"), b"1")
    nodes[2].put(kv("right"), b"1")
    by_address = {node.address: node for node in nodes}
    for _ in range(20_000):
        for node in nodes:
            node.advance(1)
            while node.commits:
                batch = node.commits.pop(0)
                if node is full and batch.changes:
                    error = StoreFullError("no space")
                    node.replica.handle_commit_failed(batch, error, node.now)
                else:
                    node.store.write(batch)
                    node.replica.handle_committed(batch, node.now)
                node.perform_effects()
        for node in nodes:
            sends, node.sends = node.sends, []
            for send in sends:
                if not isinstance(codec.decode(send.data), messages.RumorPush):
                    by_address[send.to].receive_bytes(node, send.data)
        if len(roots([nodes[0], nodes[2]])) == 1:
            return
    raise AssertionError("two healthy nodes did not agree in 20 s beside one with a full disk")


@pytest.mark.parametrize("count", [2, 3])
def test_dropped_rumors_trigger_anti_entropy_in_a_small_cluster(count: int) -> None:
    """The periodic exchange would take ten times as long."""
    nodes = [ManualReplica(f"n{i}", seeds=["n0"], tuning=with_tuning(rumors_hot_max=5)) for i in range(count)]
    run(nodes, 3_000)
    assert len(roots(nodes)) == 1
    for i in range(100):
        nodes[0].put(kv(f"k{i}"), b"x")
    run(nodes, 1_000)
    assert len(roots(nodes)) == 1
    by_exchange = [node.replica.status().counters["entries_by_exchange"] for node in nodes[1:]]
    assert max(by_exchange) > 50, "rumors brought it all"


@cases("later_ms", [0, 5], ci=1)
@cases("kinds", [(kv, kv), (kv, mv), (mv, kv), (mv, mv)], quick=3)
def test_hash_collision_never_makes_a_clock_cover_a_missing_key(
    monkeypatch: pytest.MonkeyPatch, kinds: tuple[Callable[[str], Key], Callable[[str], Key]], later_ms: int
) -> None:
    for module in (staging_area, memory):
        monkeypatch.setattr(
            module, "key_hash", lambda seed, key: 7 if b"tied" in key else key_hash(seed, key)
        )
    nodes = a, b = ManualReplica("a", seeds=["b"]), ManualReplica("b", seeds=["a"], start=2)
    keys = [kind(f"tied{i}") for i, kind in enumerate(kinds)]
    dots = [a.write(keys[0], b"1").dot]
    a.ms = b.ms = later_ms
    dots.append(b.write(keys[1], b"2").dot)
    for _ in range(1_000):
        run([a, b], 1)
        for node in nodes:
            clock = node.replica.status().clock
            for key, dot in zip(keys, dots, strict=True):
                assert node.replica.rows.get(key) is not None or not clock.covers(dot), f"{node.ms} ms"
    assert len(roots([a, b])) == 1
    assert all(node.replica.rows.get(key) for node in nodes for key in keys)


def test_lost_pushes_among_three_nodes_do_not_wait_for_periodic_anti_entropy() -> None:
    """Every second push is lost, and the exchange interval is ten minutes."""
    nodes = [
        ManualReplica(f"n{i}", seeds=["n0"], tuning=with_tuning(exchange_interval_ms=600_000))
        for i in range(3)
    ]
    run(nodes, 3_000)
    pushes = 0

    def drops(send: Send) -> bool:
        nonlocal pushes
        if isinstance(codec.decode(send.data), messages.RumorPush):
            pushes += 1
            return pushes % 2 == 1
        return False

    for i in range(20):
        nodes[i % 3].write(kv(f"k{i}"), b"x")
        run(nodes, 5, drops=drops)
    run(nodes, 4_000, drops=drops)
    assert pushes > 20
    assert len(roots(nodes)) == 1


def test_arrival_events_report_the_path_of_each_write():
    n1, n2, n3 = (ManualReplica(name, seeds=["n1"], announces_arrivals=True) for name in ("n1", "n2", "n3"))
    run([n1, n2], 3_000)
    n1.write(kv("a"), b"1")
    run([n1, n2], 3_000)
    run([n1, n2, n3], 10_000)
    assert n1.arrivals == [Arrived((kv("a"),), ArrivalPath.CLIENT, "")]
    assert n2.arrivals == [Arrived((kv("a"),), ArrivalPath.RUMOR, n1.address)]
    assert [(arrival.keys, arrival.path) for arrival in n3.arrivals] == [((kv("a"),), ArrivalPath.EXCHANGE)]


def test_failed_send_aborts_an_exchange_and_a_late_response_releases_the_peer() -> None:
    n1, n2 = start_cluster(2, start=1)
    scheduler = n1.replica.exchanges.scheduler
    n1.request_anti_entropy()
    [request] = [message for message in n1.take_messages() if isinstance(message, messages.ExchangeOpen)]
    n1.replica.handle_send_failed(n2.address, n1.now)
    assert (scheduler.current, scheduler.failed_count) == (None, 1)
    n1.receive(n2, messages.ExchangeOpened(request.session, 1, 1, 1, bytes(1_024)))
    assert messages.ExchangeOver(request.session, is_busy=False) in n1.take_messages()
