"""A row that cannot be read costs what it would have been part of, and nothing else stops."""

from collections.abc import Sequence

from kvgossip.errors import CorruptRowError, ReadFailedError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.gc.horizon import FIRST
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Event, Notify
from kvgossip.node.interface.results import Written
from kvgossip.store.interface import Batch
from kvgossip.store.memory import MemoryStore
from kvgossip.wire import messages as m
from tests.node.manual_replica import SECRET, Hand, kv, mv, run


class RottenStore(MemoryStore):
    """Rows of some keys rot as soon as they are published."""

    def __init__(self) -> None:
        super().__init__(SECRET.digest_seed)
        self.rots: set[Key] = set()
        self.rotten: set[Key] = set()

    def publish(self, batch: Batch) -> None:
        super().publish(batch)
        self.rotten |= self.rots & {change.key for change in batch.changes}

    def get(self, key: Key) -> bytes | None:
        if key in self.rotten:
            raise CorruptRowError(f"the row of {key!r} fails its checksum")
        return super().get(key)

    def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        return [self.get(key) for key in keys]


def told_corrupt(hand: Hand) -> list[str]:
    return [str(event.fields["reason"]) for event in hand.events if event.name == "row-corrupt"]


def test_a_read_that_the_disk_refuses_for_now_is_not_called_damage() -> None:
    journal = EffectQueue()
    journal.log_corrupt_row(ReadFailedError("too many open files"), peer="n2:1")
    journal.log_corrupt_row(CorruptRowError("a wrong checksum"))
    assert journal.counters == {"reads_failed": 1, "corrupt_rows": 1}
    events = [effect.event for effect in journal.take() if isinstance(effect, Notify)]
    assert [event.name for event in events if isinstance(event, Event)] == ["read-failed", "row-corrupt"]


def test_a_hot_row_that_cannot_be_read_is_told_and_the_timers_go_on() -> None:
    store = RottenStore()
    hand, peer = Hand("n1", store=store), Hand("n2", seeds=["n1"])
    run([hand, peer], 100)
    store.rots = {kv("bad")}
    large = bytes(5_000)  # too large for the log, which reads no rows
    hand.put(kv("bad"), large)
    hand.put(kv("good"), b"2")
    hand.commit()
    run([hand, peer], 300)
    assert 1 <= len(told_corrupt(hand)) <= 3, "by the rumor once, and by each exchange that meets the row"
    assert peer.bodies(kv("good")) == [b"2"], "the others of its batch went on"
    assert hand.replica.status().hot_rumor_count == 0
    before = hand.replica.status().counters["exchanges_completed"]
    store.rotten.clear()  # repaired
    run([hand, peer], 20_000)
    assert hand.replica.status().counters["exchanges_completed"] > before
    assert peer.bodies(kv("bad")) == [large]


def test_a_later_version_replaces_a_row_that_cannot_be_read_and_an_earlier_one_does_not() -> None:
    store = RottenStore()
    hand, peer = Hand("n1", store=store), Hand("n2")
    earlier = m.Carried(kv("bad"), encode_entry(LwwRegister(Dot(ReplicaId(9), 1), Stamp(1), Value(b"old"))))
    peer.advance(5)
    hand.write(kv("bad"), b"1")
    store.rotten = {kv("bad")}
    hand.meet(peer)
    hand.receive(peer, m.RumorPush(1, (earlier,), ()))
    hand.commit()
    peer.write(kv("bad"), b"2")
    later = m.Carried(kv("bad"), peer.store.get(kv("bad")) or b"")
    hand.receive(peer, m.RumorPush(2, (later,), ()))
    hand.commit()
    store.rotten.clear()
    assert hand.bodies(kv("bad")) == [b"2"]
    assert told_corrupt(hand) == []
    store.check_invariants()
    hand.replica.check_invariants()


def test_rows_that_cannot_be_looked_at_after_a_give_end_the_session_of_the_peer() -> None:
    hand, peer = Hand("n1"), Hand("n2")
    peer.write(kv("given"), b"1")
    hand.meet(peer)
    hand.receive(peer, m.ExchangeOpen(7, 1, 1, row_count=2, clock_hash=1, frontier=FIRST.name))
    hand.take_messages()

    def corrupt(*args: object, **kwargs: object) -> list[object]:
        raise CorruptRowError("block 7")

    hand.store.scan_ranges = corrupt  # type: ignore[method-assign, assignment]
    hand.receive(peer, m.Give(7, 1, (m.Carried(kv("given"), peer.store.get(kv("given")) or b""),), (), 1))
    ticket = hand.put(kv("client"), b"x")
    hand.commit()
    assert isinstance(hand.results[ticket], Written)
    assert hand.bodies(kv("given")) == [b"1"]
    assert told_corrupt(hand) == ["block 7"]
    answers = [message for message in hand.take_messages() if isinstance(message, m.Given | m.ExchangeOver)]
    assert answers == [m.ExchangeOver(7, is_busy=False)]


def test_a_row_that_cannot_be_given_breaks_the_exchange_and_clients_are_answered_all_the_same() -> None:
    store = RottenStore()
    hand, peer = Hand("n1", store=store), Hand("n2")
    hand.write(mv("bad"), b"1")
    peer.write(mv("bad"), b"2")
    store.rots = {mv("bad")}
    hand.meet(peer)
    peer.meet(hand)
    hand.commit()
    exchange = hand.replica._exchanges.schedule
    exchange.want(peer.address, hand.ms)
    hand.replica.handle_timer(hand.now)
    hand.pump()
    while not hand.commits:
        for message in hand.take_messages():
            peer.receive(hand, message)
        for message in peer.take_messages():
            hand.receive(peer, message)
    ticket = hand.put(kv("client"), b"x")
    hand.commit()
    assert isinstance(hand.results[ticket], Written)
    assert len(told_corrupt(hand)) == 1
    assert not any(isinstance(message, m.ClockShare) for message in hand.take_messages())
    assert hand.replica.status().counters["exchanges_broken"] == 1
    hand.replica.check_invariants()
