"""Tombstones and expired values are garbage-collected, and deleted data is never resurrected."""

from dataclasses import replace

import pytest

from kvgossip.errors import CommitRefusedError, CorruptRowError, EncodingError, OutcomeUnknownError
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.gc.horizon import HORIZON_NUMBER_MAX, GcHorizon
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element_key
from kvgossip.replica.gossip.batch_inbox import REMEMBERED_MAX
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.interface.effects import Send
from kvgossip.replica.writes.metadata import META_UNINDEXED
from kvgossip.replica.writes.operations import Touch, Write
from kvgossip.store.interface import StoredRow
from kvgossip.store.memory import MemoryStore
from kvgossip.wire import messages
from kvgossip.wire.messages import HorizonShare
from tests.replica.gc.fast_gc import EACH_KIND, FAST_GC, fast_gc_node, is_collected, three_node_cluster
from tests.replica.manual_replica import (
    SECRET,
    WALL_MS,
    ManualReplica,
    as_release_0_1_0,
    is_a,
    is_exchange_open,
    kv,
    roots,
    run,
    start_cluster,
)
from tests.suites import cases, slow

DAY_MS = 86_400_000


def cluster_with_tombstone(*, frontier_interval_ms: int) -> tuple[list[ManualReplica], ManualReplica]:
    """Return three nodes with a tombstone, and their GC leader."""
    tuning = replace(FAST_GC, frontier_interval_ms=frontier_interval_ms)
    nodes = start_cluster(3, tuning=tuning)
    leader = min(nodes, key=lambda node: node.replica.status().replica)
    leader.write(kv("a"), b"1")
    leader.write(kv("a"), None)
    return nodes, leader


def write_with_ttl(node: ManualReplica, key: Key, ttl_ms: int) -> None:
    node.apply(Write(key, Value(b"x" * 100, "", node.now.wall_ms + ttl_ms)))


@EACH_KIND
def test_single_node_collects_a_tombstone(key: Key) -> None:
    node = fast_gc_node()
    context = node.write(key, b"1").context
    node.write(key, None, context=context)
    assert not is_collected(node, key)
    run([node], 4_000)
    assert is_collected(node, key)
    status = node.replica.gc_coordinator.status()
    assert (status.tombstone_count, status.oldest_ms) == (0, None)
    node.write(key, b"2")
    assert node.bodies(key) == [b"2"]
    node.store.check_invariants()
    node.replica.check_invariants()


@EACH_KIND
def test_expired_value_is_swept_and_then_collected(key: Key) -> None:
    node = fast_gc_node()
    run([node], 500)
    node.begin(Write(key, Value(b"x" * 1_000, "", node.now.wall_ms + 100)))
    node.write(kv("stays"), b"1")
    node.commit()
    run([node], 6_000)
    assert is_collected(node, key)
    assert node.bodies(kv("stays")) == [b"1"]
    assert node.replica.status().counters["values_expired"] == 1


def test_expired_value_is_swept_while_a_member_is_down() -> None:
    n1, n2, isolated = three_node_cluster()
    n1.apply(Write(kv("a"), Value(b"x" * 1_000, "", n1.now.wall_ms + 100)))
    run([n1, n2], 4_000)
    for node in (n1, n2):
        entry = node.replica.rows.get(kv("a"))
        assert entry is not None
        assert entry.is_tombstone
    assert is_collected(isolated, kv("a"))


@pytest.mark.slow
@EACH_KIND
def test_all_nodes_collect_a_tombstone(key: Key) -> None:
    nodes = three_node_cluster()
    context = nodes[0].write(key, b"1").context
    run(nodes, 1_000)
    nodes[1].write(key, None, context=context)
    run(nodes, 10_000)
    assert [is_collected(node, key) for node in nodes] == [True] * 3
    assert len(roots(nodes)) == 1


@pytest.mark.slow
def test_gc_proceeds_when_two_members_cannot_reach_each_other() -> None:
    """The leader cannot reach all members, but the next in line can."""
    nodes = three_node_cluster()
    first, second, last = sorted(nodes, key=lambda node: node.replica.status().replica)
    second.write(kv("a"), b"1")
    second.write(kv("a"), None)
    run(nodes, 12_000, partitioned=(first, last))
    assert [is_collected(node, kv("a")) for node in nodes] == [True] * 3


@pytest.mark.slow
def test_leader_reports_unresponsive_members() -> None:
    nodes, leader = cluster_with_tombstone(frontier_interval_ms=20_000)
    run(nodes, 22_000, drops=is_a(messages.ClockTold))
    names = {peer.member.name for peer in leader.replica.gc_coordinator.status().blocked_by}
    assert names == {"n1", "n2", "n3"} - {leader.address.split(":")[0]}
    run(nodes, 30_000)
    assert [is_collected(node, kv("a")) for node in nodes] == [True] * 3
    assert leader.replica.gc_coordinator.status().blocked_by == ()


@pytest.mark.slow
def test_leader_restarted_after_failed_rounds_gets_responses() -> None:
    nodes, leader = cluster_with_tombstone(frontier_interval_ms=61_000)
    run(nodes, 80_000, drops=is_a(messages.ClockTold))
    assert not is_collected(leader, kv("a"))
    nodes[nodes.index(leader)] = leader.crash_and_restart(start=4)
    run(nodes, 10_000)  # before another member takes over
    assert [is_collected(node, kv("a")) for node in nodes] == [True] * 3


@pytest.mark.slow
@EACH_KIND
def test_returning_member_resurrects_nothing_and_keeps_its_own_writes(key: Key) -> None:
    n1, n2, isolated = nodes = three_node_cluster()
    context = n1.write(key, b"1").context
    run(nodes, 1_000)
    n1.write(key, None, context=context)
    isolated.write(kv("only here"), b"2")
    run([n1, n2], 30_000)
    assert not is_collected(n1, key), "a member has not had the delete"
    (member,) = n1.replica.gc_coordinator.status().blocked_by
    assert member.member.name == "n3"
    for node in (n1, n2):
        assert node.replica.forget(isolated.replica.status().replica, node.now)
        node.perform_effects()
    run([n1, n2], 10_000)
    assert is_collected(n1, key)
    assert is_collected(n2, key)

    assert isolated.bodies(key) == [b"1"]
    run(nodes, 15_000)
    assert [node.bodies(key) for node in nodes] == [[]] * 3
    assert [node.bodies(kv("only here")) for node in nodes] == [[b"2"]] * 3
    assert len(roots(nodes)) == 1


@EACH_KIND
def test_message_delayed_past_gc_resurrects_nothing(key: Key) -> None:
    n1, n2, _ = nodes = three_node_cluster()
    late: list[Send] = []

    def capture(send: Send) -> bool:
        late.append(send)
        return False

    context = n1.write(key, b"1").context
    run(nodes, 200, drops=capture)
    n1.write(key, None, context=context)
    run(nodes, 12_000)
    assert is_collected(n2, key)
    for batch_id in range(2 * REMEMBERED_MAX):  # or it would drop the push because of its ID alone
        n2.replica._components.batches.inbox.record_stored(batch_id)
    for send in late:
        if send.to == n2.address:
            n2.receive_bytes(n1, send.data)
            n2.commit()
    run(nodes, 3_000)
    assert [node.bodies(key) for node in nodes] == [[]] * 3


@pytest.mark.slow
def test_reappearing_tombstone_is_collected_again() -> None:
    """The GC horizon already covers the tombstone, and no further horizon will follow."""
    n1, n2, _ = nodes = three_node_cluster()
    n1.write(kv("a"), b"1")
    n1.write(kv("a"), None)
    tombstone = n1.replica.rows.get(kv("a"))
    assert tombstone is not None
    run(nodes, 12_000)
    assert is_collected(n2, kv("a"))
    n2.replica.group_commit.stage_entry(
        kv("a"), tombstone, encode_entry(tombstone), replaced=None, source=None, is_local_write=False
    )
    n2.write(kv("b"), b"1")
    assert not is_collected(n2, kv("a"))
    run(nodes, 12_000)
    assert [is_collected(node, kv("a")) for node in nodes] == [True] * 3
    assert len(roots(nodes)) == 1


@pytest.mark.slow
def test_formerly_fast_clock_neither_blocks_expiry_nor_expires_live_values() -> None:
    """The clock is set back by a day. The node is later partitioned, and relies on its stored time."""
    n1 = fast_gc_node("n1", wall_ms=WALL_MS + DAY_MS)
    run([n1], 3_000)
    write_with_ttl(n1, kv("old"), 100)
    run([n1], 5_000)
    assert is_collected(n1, kv("old"))
    n1 = fast_gc_node("n1", store=n1.store.reopen(), start=2, wall_ms=WALL_MS + 10_000)
    n2 = fast_gc_node("n2", "n1", start=3, wall_ms=WALL_MS + 10_000)
    n3 = fast_gc_node("n3", "n1", start=4, wall_ms=WALL_MS + 10_000)
    run([n1, n2, n3], 4_000)
    write_with_ttl(n2, kv("session"), 3_600_000)
    write_with_ttl(n2, kv("short"), 100)
    run([n1, n2, n3], 12_000)
    restarted = fast_gc_node("n1", store=n1.store.reopen(), start=5, wall_ms=WALL_MS + 10_000 + n1.ms)
    run([restarted], 8_000)
    nodes = [restarted, n2, n3]
    run(nodes, 8_000)
    assert [len(node.bodies(kv("session"))) for node in nodes] == [1] * 3
    assert [is_collected(node, kv("short")) for node in nodes] == [True] * 3


@pytest.mark.slow
@EACH_KIND
@pytest.mark.parametrize("sizes", [(1, 1), slow((2, 1))])
@cases("deleting", [0, 1], ci=1)
@cases("other_side_deletes", [slow(0), 1, slow(2)], ci=1)
def test_partitions_that_forgot_each_other_resurrect_nothing(
    key: Key, sizes: tuple[int, int], deleting: int, other_side_deletes: int
) -> None:
    """If the other side deletes keys too, its GC horizon may be the later one."""
    nodes = [fast_gc_node("n1"), *(fast_gc_node(f"n{i}", "n1", start=i) for i in range(2, sum(sizes) + 1))]
    run(nodes, 4_000)
    sides = nodes[: sizes[0]], nodes[sizes[0] :]
    context = nodes[0].write(key, b"1").context
    run(nodes, 2_000)

    def run_partitioned(ms: int) -> None:
        for _ in range(ms // 250):
            for side in sides:
                run(side, 250)

    run_partitioned(40_000)
    for local_side, remote_side in (sides, sides[::-1]):
        for gone in remote_side:
            assert local_side[0].replica.forget(gone.replica.status().replica, local_side[0].now)
        local_side[0].perform_effects()
    run_partitioned(3_000)
    sides[deleting][0].write(key, None, context=context)
    run_partitioned(5_000)
    for number in range(other_side_deletes):
        node = sides[1 - deleting][0]
        node.write(kv(f"other {number}"), b"1")
        node.write(kv(f"other {number}"), None)
        run_partitioned(4_000)
    run(nodes, 20_000)
    assert [node.bodies(key) for node in nodes] == [[]] * len(nodes)
    assert [is_collected(node, key) for node in nodes] == [True] * len(nodes)
    assert len(roots(nodes)) == 1


@pytest.mark.slow
def test_gc_index_rebuild_starts_at_once_and_resumes_after_a_restart() -> None:
    """Until it finishes, nothing is collected, and exchanges find rows that peers have removed."""
    old = fast_gc_node()
    for number in range(1_000):
        old.put(kv(f"{number:03}"), b"1")
    old.commit()
    node = fast_gc_node(store=as_release_0_1_0(old.store), start=3)
    while not node.store.get_meta(META_UNINDEXED):
        run([node], 10)
    restarted = fast_gc_node(store=node.store.reopen(), start=2, wall_ms=WALL_MS + node.ms)
    run([restarted], 500)
    assert restarted.store.get_meta(META_UNINDEXED) is None


@pytest.mark.slow
def test_corrupt_row_during_index_rebuild_does_not_block_anti_entropy() -> None:
    old = ManualReplica()
    for number in range(100):
        old.write(kv(f"{number:03}"), b"1")
    store = as_release_0_1_0(old.store)
    scan = store.scan

    def failing_scan(start: Key, end: Key | None, **options: int) -> list[StoredRow]:
        rows = scan(start, end, **options)  # type: ignore[arg-type]
        if any(row.key == kv("050") for row in rows):
            raise CorruptRowError("damaged")
        return rows

    store.scan = failing_scan  # type: ignore[method-assign,assignment]
    n1 = fast_gc_node("n1", store=store, start=2)
    run([n1], 3_000)
    n2 = fast_gc_node("n2", "n1", start=3)
    run([n1, n2], 20_000)
    assert n2.replica.status().entry_count == 100


@pytest.mark.slow
def test_write_with_a_slow_clock_survives_a_collected_delete() -> None:
    n1, n2, _ = nodes = three_node_cluster()
    n1.write(kv("a"), b"1")
    n1.write(kv("a"), None)
    run(nodes, 12_000)
    assert is_collected(n2, kv("a"))
    n2.wall_ms -= 100_000
    n2.write(kv("a"), b"2")
    run(nodes, 1_000)
    assert [node.bodies(kv("a")) for node in nodes] == [[b"2"]] * 3


@pytest.mark.slow
def test_write_on_a_new_node_with_a_slow_clock_beats_a_leftover_tombstone() -> None:
    """A node that missed the GC still has the tombstone. Two nodes are too few to correct a clock."""
    n1, n2, n3 = three_node_cluster()
    n1.write(kv("a"), b"1")
    n1.write(kv("a"), None)
    run([n1, n2, n3], 100)
    before = n3.store.reopen()
    assert n3.replica.rows.get(kv("a")) is not None
    run([n1, n2, n3], 12_000)
    assert is_collected(n2, kv("a"))
    n4 = fast_gc_node("n4", "n1", start=4, wall_ms=WALL_MS - 20_000)
    run([n1, n4], 1_500)
    n4.write(kv("a"), b"2")
    restarted = fast_gc_node("n3", "n1", start=33, store=before, wall_ms=WALL_MS + n1.ms)
    nodes = [n1, n2, restarted, n4]
    run(nodes, 6_000)
    assert [node.bodies(kv("a")) for node in nodes] == [[b"2"]] * 4


@pytest.mark.slow
def test_node_that_lost_rows_neither_deletes_nor_resurrects_data() -> None:
    n1, n2, n3 = nodes = three_node_cluster()
    n1.write(kv("deleted"), b"1")
    n1.write(kv("kept"), b"2")
    run(nodes, 1_000)
    before = n2.store.reopen()
    n1.write(kv("deleted"), None)
    n1.write(kv("new"), b"3")
    run(nodes, 12_000)
    assert is_collected(n2, kv("deleted"))
    for name, record in n2.store._meta.items():  # current metadata with outdated rows
        before._meta[name] = record
    restarted = fast_gc_node("n2", "n1", start=22, store=before, lost_rows=True, wall_ms=WALL_MS + n2.ms)
    assert restarted.bodies(kv("deleted")) == [b"1"]
    nodes = [n1, restarted, n3]
    run(nodes, 15_000)
    assert [node.bodies(kv("deleted")) for node in nodes] == [[]] * 3
    assert [node.bodies(kv("kept")) for node in nodes] == [[b"2"]] * 3
    assert [node.bodies(kv("new")) for node in nodes] == [[b"3"]] * 3
    n1.write(kv("kept"), None)
    run(nodes, 12_000)
    assert [is_collected(node, kv("kept")) for node in nodes] == [True] * 3


def test_single_node_resumes_gc_after_losing_rows() -> None:
    node = fast_gc_node()
    node.write(kv("a"), b"1")
    node.write(kv("a"), None)
    run([node], 4_000)
    restarted = fast_gc_node(store=node.store.reopen(), start=2, lost_rows=True, wall_ms=WALL_MS + node.ms)
    restarted.write(kv("b"), b"1")
    restarted.write(kv("b"), None)
    run([restarted], 4_000)
    assert is_collected(restarted, kv("b"))


def test_rows_from_release_0_1_0_are_collected() -> None:
    old = fast_gc_node()
    old.write(kv("deleted"), b"1")
    old.write(kv("deleted"), None)
    write_with_ttl(old, kv("expires"), 500)
    old.write(kv("stays"), b"1")
    new = fast_gc_node(store=as_release_0_1_0(old.store), start=2)
    assert new.replica.gc_coordinator.status().tombstone_count == 0, "no row is in the GC index yet"
    run([new], 8_000)
    assert is_collected(new, kv("deleted"))
    assert is_collected(new, kv("expires"))
    assert new.bodies(kv("stays")) == [b"1"]
    new.store.check_invariants()


@pytest.mark.slow
def test_member_with_a_failed_disk_is_reported_as_blocking_gc() -> None:
    nodes = three_node_cluster()
    bad = nodes[1]
    bad.begin(Write(kv("a"), Value(b"1")))
    bad.fail_commit(OutcomeUnknownError("io"))
    bad.replica.handle_vitals(Vitals(0, 0, 0), bad.now)
    nodes[0].write(kv("b"), None)
    run(nodes, 10_000)
    assert [peer.member.name for peer in nodes[0].replica.gc_coordinator.status().blocked_by] == ["n2"]


def test_gc_completes_despite_failed_commits() -> None:
    node = fast_gc_node()
    node.write(kv("a"), b"1")
    node.write(kv("a"), None)
    for _ in range(6_000):
        node.advance(1)
        while node.commits:
            batch = node.commits.pop(0)
            if node.ms % 3 == 0:
                node.replica.handle_commit_failed(batch, CommitRefusedError("full"), node.now)
            else:
                node.store.write(batch)
                node.replica.handle_committed(batch, node.now)
            node.perform_effects()
    assert is_collected(node, kv("a"))
    node.store.check_invariants()
    node.replica.check_invariants()
    restarted = fast_gc_node(store=node.store.reopen(), start=2, wall_ms=WALL_MS + node.ms)
    assert restarted.replica.status().clock == node.replica.status().clock


def test_tombstone_is_collected_only_after_the_horizon_is_durable() -> None:
    """The commit with the horizon record fails, and later commits succeed."""
    node, failure_count = fast_gc_node(), 0
    node.write(kv("a"), b"1")
    node.write(kv("a"), None)
    while not is_collected(node, kv("a")):
        node.advance(1)
        while node.commits:
            batch = node.commits.pop(0)
            if "frontier" in batch.meta and not failure_count:
                failure_count += 1
                node.replica.handle_commit_failed(batch, CommitRefusedError("full"), node.now)
            else:
                node.store.write(batch)
                node.replica.handle_committed(batch, node.now)
            node.perform_effects()
    assert failure_count
    assert (
        node.crash_and_restart(start=2).replica.horizon_state.effective
        == node.replica.horizon_state.effective
    )


def test_corrupt_horizon_record_fails_startup() -> None:
    store = MemoryStore(SECRET.digest_seed)
    node = fast_gc_node(store=store)
    run([node], 500)
    store._meta["frontier"] = b"?"
    with pytest.raises(EncodingError, match=r"'frontier'.*corrupt"):
        fast_gc_node(store=store.reopen(), start=2)


def test_maximum_horizon_number_from_a_peer_does_no_harm() -> None:
    n1, faulty = fast_gc_node("n1"), fast_gc_node("n2", "n1", start=2)
    run([n1, faulty], 3_000)
    n1.receive(faulty, HorizonShare(GcHorizon(HORIZON_NUMBER_MAX).encode()))
    run([n1, faulty], 500)
    faulty.replica.leave(faulty.now)
    run([n1, faulty], 1_500)
    n1.write(kv("a"), b"1")
    n1.write(kv("a"), None)
    run([n1], 4_000)  # it would now run a round without any peer
    assert not is_collected(n1, kv("a"))
    assert n1.replica.gc_coordinator.status().gc_horizon == HORIZON_NUMBER_MAX


@pytest.mark.slow
def test_expiry_row_stays_until_all_members_have_removed_the_elements(monkeypatch):
    """Otherwise an element from a slow member would reappear and never expire."""
    collection = make_collection_key(Kind.SET, b"session")
    element = make_element_key(collection, b"ada")
    nodes = three_node_cluster()
    leader, other, slow = sorted(nodes, key=lambda node: node.replica.status().replica)
    leader.write(element, b"")
    leader.apply(Touch(collection, leader.now.wall_ms + 500))
    run(nodes, 400)
    monkeypatch.setattr(
        slow.replica._components.tombstone_collector._scanner, "_step_elements", lambda scan, now: None
    )
    run(nodes, 12_000)
    for node in (leader, other):
        assert is_collected(node, element)
        assert not is_collected(node, collection)
    monkeypatch.undo()
    run(nodes, 12_000)
    assert all(is_collected(node, key) for node in nodes for key in (element, collection))


@EACH_KIND
def test_new_horizon_ends_running_exchanges_so_late_entries_are_dropped(key: Key) -> None:
    n1, n2, _ = nodes = three_node_cluster()
    context = n1.write(key, b"1").context
    late = messages.Give(7, 0, (messages.InlineEntry(key, n1.store.get(key)),), ())
    n1.write(key, None, context=context)
    n1.receive(n2, messages.ExchangeOpen(7, 0, 1, 1, 0, n1.replica.horizon_state.effective.id))
    assert any(isinstance(message, messages.ExchangeOpened) for message in n1.take_messages())
    while not is_collected(n1, key):
        assert n1.ms < 9_000, "the exchange would time out"
        run(nodes, 100, drops=is_exchange_open)
    n1.receive(n2, late)
    n1.commit()
    assert messages.ExchangeOver(7, is_busy=False) in n1.take_messages()
    assert is_collected(n1, key)
