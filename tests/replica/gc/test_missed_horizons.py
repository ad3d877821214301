"""Nodes that have missed different GC horizons must not bring each other's deleted values back."""

from collections.abc import Callable

import pytest

from kvgossip.config import Tuning
from kvgossip.errors import CommitRefusedError, StoreError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_at
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.replica.interface.effects import Send
from kvgossip.replica.repair.scheduler import BUSY_RETRY_MS
from kvgossip.replica.writes.operations import Touch, Write
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import WALL_MS, ManualReplica, is_a, kv, mv, run, start_cluster, with_tuning

TUNING = with_tuning(exchange_interval_ms=3_600_000, frontier_interval_ms=2_000)
MISSING = NodeClock().with_dots([Dot(ReplicaId(7), 1)])
HORIZON_AND_EXCHANGE = messages.GcMessage | messages.ExchangeOpen
GOSSIP_AND_CLOCKS = messages.RumorPush | messages.ClockShare


def cluster(count: int, tuning: Tuning = TUNING) -> list[ManualReplica]:
    return start_cluster(count, 2_000, seeds=["n1"], tuning=tuning)


@pytest.mark.parametrize("is_behind", [False, True])
def test_a_responder_that_is_behind_declines_a_peer_that_lacks_its_latest_horizon(is_behind: bool) -> None:
    n1, n2 = cluster(2)
    latest = GcHorizon(3, MISSING)
    n1.replica.horizon_state.observe(latest)
    n1.take_messages()
    known_id = GcHorizon(2, MISSING).id if is_behind else 0
    n1.receive(n2, messages.ExchangeOpen(1, 2, 3, 1, 4, INITIAL_HORIZON.id, is_behind, known_id))
    assert n1.take_messages() == [messages.HorizonShare(latest.encode()), messages.ExchangeOver(1, True)]


def test_a_responder_asks_for_a_later_horizon_that_the_initiator_is_behind() -> None:
    n1, n2 = cluster(2)
    n1.receive(n2, messages.ExchangeOpen(1, 2, 3, 1, 4, INITIAL_HORIZON.id, True, GcHorizon(2, MISSING).id))
    assert n1.take_messages() == [messages.ExchangeOver(1, True)]
    n1.advance(2 * BUSY_RETRY_MS)
    assert messages.ExchangeOpen in map(type, n1.take_messages())


def write_and_collect(node: ManualReplica, key: Key) -> messages.RumorPush:
    """Write a key, delete it, and collect the tombstone. Return a rumor of the write."""
    node.write(key, b"v")
    rumor = rumor_of(node, key)
    node.write(key, None)
    run([node], 10_000)
    assert node.replica.rows.get(key) is None
    return rumor


def rumor_of(node: ManualReplica, key: Key) -> messages.RumorPush:
    return messages.RumorPush(1, (messages.InlineEntry(key, encode_entry(node.replica.rows.get(key))),), ())


def newcomer(name: str, seed: ManualReplica) -> ManualReplica:
    return ManualReplica(name, seeds=("n1",), tuning=TUNING, start=2, wall_ms=seed.now.wall_ms)


def once_before(kind: type, node: ManualReplica, action: Callable[[], object]):
    """Return a filter for ``run`` that calls ``action`` before ``node`` first receives such a message."""

    def drops(send: Send) -> bool:
        if not drops.has_acted and send.to == node.address and isinstance(codec.decode(send.data), kind):
            drops.has_acted = True
            action()
        return False

    drops.has_acted = False
    return drops


def run_until_acted(nodes: list[ManualReplica], drops) -> None:
    for _ in range(15_000):
        run(nodes, 1, drops=drops)
        if drops.has_acted:
            return
    pytest.fail("the message was never sent")


@pytest.mark.parametrize("is_committed", [False, True])
def test_a_deleted_value_that_gossip_brings_during_the_clock_swap_does_not_return(is_committed: bool) -> None:
    (n1,) = cluster(1)
    rumor = write_and_collect(n1, kv("k"))
    n2 = newcomer("n2", n1)
    drops = once_before(
        messages.ClockShared, n2, lambda: (n2.receive(n1, rumor), is_committed and n2.commit())
    )
    run([n1, n2], 5_000, drops=drops)
    assert drops.has_acted
    assert n1.bodies(kv("k")) == n2.bodies(kv("k")) == []
    assert not n2.replica.gc_coordinator.status().is_behind


def test_a_new_write_that_gossip_brings_during_the_clock_swap_does_not_delay_catching_up() -> None:
    (n1,) = cluster(1)
    write_and_collect(n1, kv("k"))
    n2 = newcomer("n2", n1)
    drops = once_before(messages.ClockShared, n2, lambda: n2.receive(n1, rumor_of_new_write()))

    def rumor_of_new_write() -> messages.RumorPush:
        n1.write(kv("new"), b"v")
        return rumor_of(n1, kv("new"))

    run_until_acted([n1, n2], drops)
    n2.commit()
    assert not n2.replica.gc_coordinator.status().is_behind


def test_a_deleted_value_that_is_still_being_committed_when_the_horizon_arrives_does_not_return() -> None:
    (n1,) = cluster(1)
    rumor = write_and_collect(n1, kv("k"))
    n2 = newcomer("n2", n1)
    commit = n2.commit

    def stall_the_disk() -> None:
        n2.commit = lambda: None
        n2.receive(n1, rumor)

    drops = once_before(messages.HorizonShare, n2, stall_the_disk)
    run([n1, n2], 1_000, drops=drops)
    assert drops.has_acted
    n2.commit = commit
    run([n1, n2], 5_000)
    assert n1.bodies(kv("k")) == n2.bodies(kv("k")) == []
    assert not n2.replica.gc_coordinator.status().is_behind


def holder_of_deleted(key: Key) -> tuple[ManualReplica, ManualReplica]:
    """Return a node that has collected the delete of ``key``, and one that has only the write."""
    (n1,) = cluster(1)
    rumor = write_and_collect(n1, key)
    n2 = newcomer("n2", n1)
    run([n1, n2], 1_500, drops=is_a(HORIZON_AND_EXCHANGE))
    n2.receive(n1, rumor)
    n2.commit()
    assert n2.bodies(key) == [b"v"]
    return n1, n2


@pytest.mark.parametrize(
    ("key", "change", "expected"),
    [
        pytest.param(kv("k"), Touch(kv("k"), 2 * WALL_MS), [], id="new TTL"),
        pytest.param(kv("k"), Write(kv("k"), Value(b"new")), [b"new"], id="new value"),
        pytest.param(mv("k"), Write(mv("k"), Value(b"new")), [b"new"], id="new sibling"),
    ],
)
def test_a_deleted_value_does_not_return_if_its_row_changes_while_the_verdict_is_on_its_way(
    key: Key, change: Write | Touch, expected: list[bytes]
) -> None:
    n1, n2 = holder_of_deleted(key)
    drops = once_before(messages.Given, n2, lambda: (n2.begin(change), n2.commit()))
    run_until_acted([n1, n2], drops)
    n2.commit()
    assert set(expected) <= set(n2.bodies(key))
    run([n1, n2], 15_000)
    assert n1.bodies(key) == n2.bodies(key) == expected
    assert not n2.replica.gc_coordinator.status().is_behind


@pytest.mark.parametrize("has_lost_verdict", [False, True])
def test_a_node_does_not_catch_up_with_a_deleted_value_whose_key_is_written_again_meanwhile(
    has_lost_verdict: bool,
) -> None:
    n1, n2 = holder_of_deleted(kv("k"))
    kind, receiver = (messages.Given, n2) if has_lost_verdict else (messages.Give, n1)
    rewrite = once_before(kind, receiver, lambda: n1.write(kv("k"), b"new"))
    deleted = n1.replica.horizon_state.effective.seen

    def drops(send: Send) -> bool:
        had_acted = rewrite.has_acted
        rewrite(send)
        return is_gossip(send) or (has_lost_verdict and rewrite.has_acted != had_acted)

    for _ in range(15_000):
        run([n1, n2], 1, drops=drops)
        assert n2.bodies(kv("k")), "a key that exists must not look absent"
        if n2.replica.group_commit.committed_clock.includes(deleted):
            break
    assert rewrite.has_acted
    assert n2.bodies(kv("k")) == [b"new"]


def test_a_node_that_is_behind_keeps_a_tombstone_until_it_has_the_deleted_write() -> None:
    """n1 has applied the delete without its tombstone, and is behind too, so it has not collected it."""
    source = ManualReplica("n3", start=3)
    written = source.write(kv("k"), b"v").dot
    write = rumor_of(source, kv("k"))
    deleted = source.write(kv("k"), None).dot
    n1, n2 = cluster(2)
    latest = GcHorizon(2, MISSING.with_dots([written, deleted]))
    for node in (n1, n2):
        node.replica.horizon_state.observe(latest)
    n1.replica.group_commit.stage_clock(source.replica.group_commit.committed_clock)
    n2.receive(n1, rumor_of(source, kv("k")))
    n2.commit()
    n2.request_anti_entropy()
    run([n1, n2], 100, drops=is_a(GOSSIP_AND_CLOCKS))
    n2.receive(n1, write)
    n2.commit()
    assert n2.bodies(kv("k")) == []


def test_a_later_horizon_keeps_the_applied_writes_of_one_that_never_took_effect() -> None:
    (node,) = cluster(1)
    dot = node.write(kv("k"), b"v").dot
    state = node.replica.horizon_state
    state.observe(GcHorizon(2, MISSING.with_dots([dot])))
    state.observe(GcHorizon(3))
    assert state.latest.seen == NodeClock().with_dots([dot])


# -- slow links and sick disks


def quiet_pair(**tuning: int) -> list[ManualReplica]:
    """Two nodes that start neither exchanges nor GC rounds by themselves."""
    return cluster(2, with_tuning(exchange_interval_ms=3_600_000, frontier_interval_ms=3_600_000, **tuning))


def is_gossip(send: Send) -> bool:
    return type(codec.decode(send.data)).__name__.startswith(("Rumor", "Batch"))


def is_replication(send: Send) -> bool:
    return is_gossip(send) or isinstance(codec.decode(send.data), HORIZON_AND_EXCHANGE)


def collect_alone(node: ManualReplica, number: int) -> GcHorizon:
    """Let a horizon with only this node's writes take effect, as if it had forgotten its peers."""
    horizon = GcHorizon(number, node.replica.group_commit.committed_clock, timestamp_at(node.now.wall_ms))
    node.replica.horizon_state.observe(horizon)
    node.advance(1)
    node.commit()
    return horizon


def test_deleted_keys_do_not_return_if_their_recreated_tombstones_are_collected_before_the_push() -> None:
    n1, n2 = quiet_pair(repair_bytes_per_s=20_000)
    keys = [kv(f"k{i}") for i in range(10)]
    for key in (*keys, *(kv(f"c{i}") for i in range(1_500))):
        n1.put(key, b"v")
    run([n1, n2], 6_000)
    for key in keys:
        n1.delete(key)
    for i in range(600):  # these make the exchange last for seconds
        n2.put(kv(f"f{i}"), b"x" * 400)
    run([n1, n2], 100, drops=is_replication)
    collect_alone(n1, 2)
    horizon = collect_alone(n2, 3)
    run([n1, n2], 3_000, drops=is_replication)
    assert all(n1.replica.rows.get(key) is None and n2.bodies(key) for key in keys)
    n1.receive(n2, messages.HorizonShare(horizon.encode()))
    run([n1, n2], 40_000, drops=is_gossip)
    assert not [key for key in keys if n1.bodies(key) or n2.bodies(key)]
    assert not [node for node in (n1, n2) if node.replica.gc_coordinator.status().is_behind]


def test_nodes_that_cannot_catch_up_with_each_other_pause_between_exchanges() -> None:
    n1, n2 = quiet_pair()
    for node in (n1, n2):
        node.write(kv(node.address), b"v")
        node.store.full_reason = "full"
    horizon = GcHorizon(
        5, n1.replica.group_commit.committed_clock.join(n2.replica.group_commit.committed_clock)
    )
    n1.receive(n2, messages.HorizonShare(horizon.encode()))
    opened = []

    def drops(send: Send) -> bool:
        opened.append(isinstance(codec.decode(send.data), messages.ExchangeOpen))
        return is_gossip(send)

    run([n1, n2], 3_000, drops=drops)
    assert 2 <= sum(opened) <= 3_000 // BUSY_RETRY_MS


def test_a_clock_is_stored_with_its_horizon_although_the_commit_of_that_has_failed() -> None:
    n1, n2 = quiet_pair()
    n1.write(kv("k"), b"v")
    deleted = n1.write(kv("k"), None).dot
    n1.advance(1)
    horizon = collect_alone(n1, 2)
    run([n1, n2], 1_500, drops=is_replication)
    n2.receive(n1, messages.HorizonShare(horizon.encode()))
    n2.fail_commit(CommitRefusedError("once"))
    n2.commit = lambda: None
    run([n1, n2], 300, drops=is_gossip)
    n2.store.write(n2.commits.pop(0))
    restarted = n2.crash_and_restart(start=3)
    assert restarted.replica.group_commit.committed_clock.covers(deleted)
    assert restarted.replica.horizon_state.latest == horizon


def test_a_node_catches_up_with_a_peer_that_lacks_the_horizon_and_can_no_longer_write() -> None:
    n1, n2 = quiet_pair()
    n2.write(kv("k"), b"v")
    n2.put(kv("other"), b"v")
    n2.fail_commit(StoreError("I/O error"))
    n1.receive(n2, messages.HorizonShare(GcHorizon(5, n2.replica.group_commit.committed_clock).encode()))
    run([n1, n2], 1_000, drops=is_gossip)
    assert n1.bodies(kv("k")) == [b"v"]
