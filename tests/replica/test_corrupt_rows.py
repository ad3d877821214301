"""A corrupt row fails only the operations that need it."""

import pytest

from kvgossip.errors import CorruptRowError, ReadFailedError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.interface.effects import EffectQueue, Event, Notify
from kvgossip.replica.interface.results import Written
from kvgossip.replica.writes.operations import Write
from kvgossip.wire import messages
from tests.replica.corrupting_store import CorruptingStore
from tests.replica.manual_replica import ManualReplica, kv, mv, run


def logged_corruptions(node: ManualReplica) -> list[str]:
    return [str(event.fields["reason"]) for event in node.events if event.name == "row-corrupt"]


def test_transient_read_failure_is_not_reported_as_corruption() -> None:
    effects = EffectQueue()
    effects.log_corrupt_row(ReadFailedError("too many open files"), peer="n2:1")
    effects.log_corrupt_row(CorruptRowError("a wrong checksum"))
    assert effects.counters == {"reads_failed": 1, "corrupt_rows": 1}
    events = [effect.event for effect in effects.take() if isinstance(effect, Notify)]
    assert [event.name for event in events if isinstance(event, Event)] == ["read-failed", "row-corrupt"]


@pytest.mark.slow
def test_transient_read_failure_during_gc_is_not_reported_as_corruption() -> None:
    store = CorruptingStore()
    node = ManualReplica("n1", store=store)
    store.keys_to_corrupt, store.error = {kv("a")}, ReadFailedError
    node.apply(Write(kv("a"), Value(b"1", "", node.now.wall_ms + 1_000)))
    for _ in range(20):
        node.advance(600_000)
        node.commit()
    assert "read-failed" in node.event_names()
    assert logged_corruptions(node) == []


def test_corrupt_rumor_row_is_logged_and_timers_keep_running() -> None:
    store = CorruptingStore()
    node, peer = ManualReplica("n1", store=store), ManualReplica("n2", seeds=["n1"])
    run([node, peer], 100)
    store.keys_to_corrupt = {kv("bad")}
    large = bytes(300_000)  # too large for the log, which reads no rows
    node.put(kv("bad"), large)
    node.put(kv("good"), b"2")
    node.commit()
    run([node, peer], 300)
    assert 1 <= len(logged_corruptions(node)) <= 3, (
        "by the rumor once, and by each exchange that meets the row"
    )
    assert peer.bodies(kv("good")) == [b"2"], "the rest of its batch was replicated"
    assert node.replica.status().hot_rumor_count == 0
    before = node.replica.status().counters["exchanges_completed"]
    store.corrupt_keys.clear()  # repaired
    run([node, peer], 20_000)
    assert node.replica.status().counters["exchanges_completed"] > before
    assert peer.bodies(kv("bad")) == [large]


def test_only_a_later_version_replaces_a_corrupt_row() -> None:
    store = CorruptingStore()
    node, peer = ManualReplica("n1", store=store), ManualReplica("n2")
    earlier = messages.InlineEntry(
        kv("bad"), encode_entry(LwwRegister(Dot(ReplicaId(9), 1), Timestamp(1), Value(b"old")))
    )
    peer.advance(5)
    node.write(kv("bad"), b"1")
    store.corrupt_keys = {kv("bad")}
    node.meet(peer)
    node.receive(peer, messages.RumorPush(1, (earlier,), ()))
    node.commit()
    peer.write(kv("bad"), b"2")
    later = messages.InlineEntry(kv("bad"), peer.store.get(kv("bad")) or b"")
    node.receive(peer, messages.RumorPush(2, (later,), ()))
    node.commit()
    store.corrupt_keys.clear()
    assert node.bodies(kv("bad")) == [b"2"]
    assert logged_corruptions(node) == []
    store.check_invariants()
    node.replica.check_invariants()


def test_corrupt_range_scan_after_a_give_ends_the_session() -> None:
    node, peer = ManualReplica("n1"), ManualReplica("n2")
    peer.write(kv("given"), b"1")
    node.meet(peer)
    node.receive(
        peer, messages.ExchangeOpen(7, 1, 1, row_count=2, clock_hash=1, gc_horizon_id=INITIAL_HORIZON.id)
    )
    node.take_messages()

    def corrupt(*args: object, **kwargs: object) -> list[object]:
        raise CorruptRowError("block 7")

    node.store.scan_positions = corrupt  # type: ignore[method-assign, assignment]
    node.receive(
        peer,
        messages.Give(7, 1, (messages.InlineEntry(kv("given"), peer.store.get(kv("given")) or b""),), (), 1),
    )
    ticket = node.put(kv("client"), b"x")
    node.commit()
    assert isinstance(node.results[ticket], Written)
    assert node.bodies(kv("given")) == [b"1"]
    assert logged_corruptions(node) == ["block 7"]
    responses = [
        message
        for message in node.take_messages()
        if isinstance(message, messages.Given | messages.ExchangeOver)
    ]
    assert responses == [messages.ExchangeOver(7, is_busy=False)]


def test_corrupt_row_aborts_the_exchange_but_not_client_writes() -> None:
    store = CorruptingStore()
    node, peer = ManualReplica("n1", store=store), ManualReplica("n2")
    node.write(mv("bad"), b"1")
    peer.write(mv("bad"), b"2")
    store.keys_to_corrupt = {mv("bad")}
    node.meet(peer)
    peer.meet(node)
    node.commit()
    scheduler = node.replica.exchanges.scheduler
    scheduler.request(peer.address, node.ms)
    node.replica.handle_timer(node.now)
    node.perform_effects()
    while not node.commits:
        for message in node.take_messages():
            peer.receive(node, message)
        for message in peer.take_messages():
            node.receive(peer, message)
    ticket = node.put(kv("client"), b"x")
    node.commit()
    assert isinstance(node.results[ticket], Written)
    assert len(logged_corruptions(node)) == 1
    assert not any(isinstance(message, messages.ClockShare) for message in node.take_messages())
    assert node.replica.status().counters["exchanges_broken"] == 1
    node.replica.check_invariants()
