"""Dissemination of membership updates: transmit limits, ordering, size limits and replacement."""

from math import ceil, log10

import pytest

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.swim.dissemination import CLAIM_BYTES, MemberUpdateQueue, item_bytes
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import with_tuning
from tests.replica.membership.swim.tables import ALIVE, DOWN, SUSPECT, claim, member, record, update_message

TUNING = with_tuning(news_mult=4, news_fanout=3, news_interval_ms=200, member_message_bytes_max=8_192)
UNLIMITED_BYTES = 1 << 20


class QueueDriver:
    """A ``MemberUpdateQueue`` with a fixed list of peers."""

    def __init__(self, peers: int = 10) -> None:
        self.outbox = Outbox()
        self.peers = [Address(f"n{i}:1") for i in range(peers)]
        self.queue = MemberUpdateQueue(TUNING, self.outbox, lambda count: self.peers[:count])

    def add(self, *updates: messages.MemberRecord | messages.Claim) -> None:
        for item in updates:
            self.queue.add(item)

    def take(self, bytes_max: int = UNLIMITED_BYTES, member_count: int = 10) -> messages.MemberNews | None:
        return self.queue.take(bytes_max, member_count)


@pytest.mark.parametrize("member_count", [1, 2, 9, 10, 100, 1_000])
def test_an_item_is_sent_a_multiple_of_the_logarithm_of_the_size(member_count: int) -> None:
    queue = QueueDriver()
    queue.add(claim(1, DOWN))
    taken = 0
    while queue.take(member_count=member_count) is not None:
        taken += 1
    assert taken == 4 * max(ceil(log10(member_count + 1)), 1)
    assert len(queue.queue) == 0


def test_a_shrinking_cluster_also_ends_the_updates_that_are_not_being_sent() -> None:
    queue = QueueDriver()
    queue.add(claim(1, DOWN))
    for _ in range(5):
        queue.take(member_count=100)
    queue.add(claim(2, DOWN))
    assert queue.take(bytes_max=CLAIM_BYTES, member_count=3) == update_message(claim(2, DOWN))
    assert queue.take(member_count=3) == update_message(claim(2, DOWN))


def test_least_transmitted_updates_go_first() -> None:
    queue = QueueDriver()
    queue.add(claim(1, DOWN), claim(2, DOWN), claim(3, DOWN))
    order = []
    for _ in range(6):
        taken = queue.take(bytes_max=CLAIM_BYTES)
        assert taken is not None
        order += [update.replica for update in taken.claims]
    assert order == [1, 2, 3, 1, 2, 3]
    queue.add(claim(4, DOWN))
    taken = queue.take(bytes_max=CLAIM_BYTES)
    assert taken == update_message(claim(4, DOWN)), "what is new has been sent least"


@pytest.mark.parametrize("bytes_max", [20, 100, 1_024, 4_096])
def test_message_respects_its_byte_limit(bytes_max: int) -> None:
    queue = QueueDriver()
    for number in range(1, 200):
        queue.add(record(member(number)) if number % 3 else claim(number, SUSPECT, by=7))
    taken = queue.take(bytes_max=bytes_max)
    if taken is None:
        assert bytes_max < CLAIM_BYTES
        return
    empty = len(codec.encode(messages.MemberNews((), ()))) + 4
    assert len(codec.encode(taken)) - empty <= bytes_max
    sizes = [*map(item_bytes, taken.records), *map(item_bytes, taken.claims)]
    assert sum(sizes) <= bytes_max


def test_later_update_replaces_an_earlier_one() -> None:
    queue = QueueDriver()
    queue.add(record(member(1)), claim(1, SUSPECT, by=2), claim(1, DOWN))
    assert queue.take() == update_message(record(member(1)), claim(1, DOWN))
    queue.add(claim(1, ALIVE, incarnation=1))
    assert queue.take() == update_message(record(member(1)), claim(1, ALIVE, incarnation=1))
    queue.add(record(member(1, generation=2)))
    assert queue.take() == update_message(record(member(1, generation=2)))


def test_confirmations_of_one_suspicion_travel_side_by_side() -> None:
    queue = QueueDriver()
    queue.add(claim(1, SUSPECT, by=2), claim(1, SUSPECT, by=3))
    taken = queue.take()
    assert taken is not None
    assert {update.suspected_by for update in taken.claims} == {2, 3}


def test_gossip_rounds_run_only_while_updates_are_queued() -> None:
    queue = QueueDriver()
    assert queue.queue.next_deadline_ms() is None
    queue.add(claim(1, DOWN))
    sent_ms = []
    for now_ms in range(0, 5_000, 10):
        queue.queue.handle_timer(now_ms, 10)
        sent = queue.outbox.take()
        assert len(sent) <= 3
        sent_ms += [now_ms] * len(sent)
    assert sent_ms == [200] * 3 + [400] * 3 + [600] * 2, "8 times: 4 times log10 of 10, rounded up"
    assert queue.queue.next_deadline_ms() is None


def test_a_round_is_within_the_bound_of_a_member_message() -> None:
    queue = QueueDriver()
    for number in range(1, 500):
        queue.add(record(member(number)))
    queue.queue.handle_timer(0, 10)
    queue.queue.handle_timer(1_000, 10)
    sizes = [len(codec.encode(message)) for _, message in queue.outbox.take()]
    assert sizes
    assert max(sizes) <= 8_192


def test_updates_stay_queued_without_peers() -> None:
    queue = QueueDriver(peers=0)
    queue.add(claim(1, DOWN))
    for now_ms in range(0, 5_000, 100):
        queue.queue.handle_timer(now_ms, 1)
    assert len(queue.queue) == 1
    assert queue.outbox.take() == []


def test_queued_updates_per_member_are_bounded() -> None:
    """The number of confirmations is bounded separately, by ``Suspicion.confirm``."""
    queue = QueueDriver()
    for incarnation in range(100):
        queue.add(claim(1, SUSPECT, incarnation=incarnation, by=2))
        queue.add(claim(1, ALIVE, incarnation=incarnation + 1))
    assert len(queue.queue) == 1
    assert queue.take() == update_message(claim(1, ALIVE, incarnation=100))
    assert ReplicaId(1) in queue.queue._items
