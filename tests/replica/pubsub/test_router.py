"""Routers on a simulated network that loses, duplicates and reorders frames, through the real codec."""

from collections import Counter
from functools import partial
from itertools import combinations, product
from random import Random

import pytest
from msgspec import structs

from kvgossip.model.pubsub import ProcessId, Publication, Topic, TopicKind
from kvgossip.replica.pubsub.links import ABANDON_MS, StreamReceiver
from kvgossip.replica.pubsub.router import BUDGET_BYTES_MAX, PubSubRouter, divide_budget
from kvgossip.replica.pubsub.stream import UNRESPONSIVE_MS
from kvgossip.wire import codec
from kvgossip.wire.messages import ChannelPush
from tests.suites import cases

LIMITS = divide_budget(BUDGET_BYTES_MAX)
NEWS = Topic(TopicKind.CHANNEL, b"news")


class Network:
    """A node's address is its index."""

    def __init__(self, count, seed=0, *, loss=0.0, delays_ms=(10,), limits=LIMITS):
        self.limits = limits
        self.rng, self.loss, self.delays_ms = Random(seed), loss, delays_ms
        self.now_ms = 0
        self.cut, self.frames = set(), []
        self.drops, self.parts_to = Counter(), Counter()
        self.ids = [ProcessId(node + 1, 1) for node in range(count)]
        self.received = [[] for _ in range(count)]
        self.routers = [self.make_router(node) for node in range(count)]
        for node in range(count):
            self.set_members(node)

    def make_router(self, node):
        send, has_link = partial(self.send, node), partial(self.has_link, node)
        return PubSubRouter(
            self.ids[node], self.limits, send=send, has_link=has_link, drops=self.drops, rng=self.rng
        )

    def set_members(self, node, down=()):
        live = {process: peer for peer, process in enumerate(self.ids) if peer not in (node, *down)}
        self.routers[node].set_members(self.ids[node], live, self.ids, self.now_ms)

    def has_link(self, *nodes):
        return tuple(sorted(nodes)) not in self.cut

    def send(self, sender, to, message):
        if isinstance(message, ChannelPush):
            self.parts_to[to] += len(message.parts)
        if self.has_link(sender, to) and self.rng.random() >= self.loss:
            for _ in range(1 + (self.rng.random() < self.loss)):
                due_ms = self.now_ms + self.rng.choice(self.delays_ms)
                self.frames.append((due_ms, sender, to, codec.encode(message)))

    def run(self, duration_ms):
        for _ in range(duration_ms // 20):
            self.now_ms += 20
            due = [frame for frame in self.frames if frame[0] <= self.now_ms]
            self.frames = [frame for frame in self.frames if frame[0] > self.now_ms]
            for _, sender, to, data in due:
                publications = self.routers[to].receive(sender, codec.decode(data), self.now_ms)
                self.received[to] += [publication.payload for publication in publications]
            for router in self.routers:
                due_ms = router.next_deadline_ms()
                if due_ms is not None and due_ms <= self.now_ms:
                    router.flush(self.now_ms)

    def subscribe(self, node, count=1):
        self.routers[node].set_count(NEWS, count)
        barrier = self.routers[node].barrier(self.now_ms)
        while not self.routers[node].is_passed(barrier, self.now_ms):
            self.run(20)

    def publish(self, node, payload):
        self.routers[node].publish(Publication(NEWS, payload), [NEWS], self.now_ms)

    def count_at(self, node):
        return self.routers[node].remote.totals[NEWS.kind].get(NEWS.name, 0)


def check_order(seed, *, marks_down):
    network = Network(3, seed, loss=0.1, delays_ms=(10,) * 8 + (90, 900))
    rng = network.rng
    network.subscribe(1)
    payloads = [b"%03d" % number * rng.choice((1, 1, 1, 15_000)) for number in range(60)]
    for payload in payloads:
        network.publish(0, payload)
        if rng.random() < 0.2:
            network.cut ^= {(0, 1)}
        if marks_down and rng.random() < 0.2:
            node = rng.randrange(2)
            network.set_members(node, down=rng.choice(((), (), (1 - node,))))
        network.run(rng.choice((0, 20, 400)))
    network.loss, network.delays_ms = 0, (10,)
    for node in (0, 1):
        network.set_members(node)
    network.publish(0, b"last")
    network.run(5_000)
    expected = [payload for payload in payloads if not marks_down or payload in network.received[1]]
    is_as_expected = network.received[1] == [*expected, b"last"]
    assert is_as_expected, seed
    assert network.count_at(0) == 1
    assert all(router.next_deadline_ms() is None for router in network.routers)


@cases("marks_down", [False, True], quick=1)
def test_messages_arrive_once_and_in_order_and_are_lost_only_if_a_node_is_marked_down(marks_down):
    for seed in range(15):
        check_order(seed, marks_down=marks_down)


def test_that_check_catches_a_receiver_that_ignores_sequence_numbers(monkeypatch):
    handle = StreamReceiver._accept_push

    def mutant(receiver, sender, push, incoming):
        return handle(receiver, sender, structs.replace(push, sequence=incoming.next_sequence), incoming)

    monkeypatch.setattr(StreamReceiver, "_accept_push", mutant)
    with pytest.raises(AssertionError):
        check_order(0, marks_down=True)


def test_a_node_gets_messages_from_its_confirmed_subscription_on_and_none_without_one():
    network = Network(2, delays_ms=(400,))
    for count in (0, 3, 0, 1):
        network.subscribe(1, count)
        assert network.count_at(0) == count
        network.publish(0, b"%d" % count)
    network.run(2_000)
    assert network.received[1] == [b"3", b"1"]
    assert network.parts_to[1] == 2, "the slow link caused a retransmission"


def test_a_hub_relays_between_100_spokes():
    network = Network(101)
    network.cut = set(combinations(range(100), 2))
    network.subscribe(0)
    assert {network.count_at(node) for node in range(1, 101)} == {1}
    network.publish(7, b"hello")
    network.run(500)
    assert network.received[0] == [b"hello"]


@cases("delay_ms", [10, 150], quick=1)
def test_one_link_between_two_zones_is_enough_even_if_it_changes(delay_ms):
    network = Network(8, delays_ms=(delay_ms,))
    between_zones = set(product(range(4), range(4, 8)))
    for link in ((1, 4), (2, 5), (3, 6)):
        network.cut = between_zones - {link}
        network.subscribe(7)
        network.publish(0, bytes(link))
        network.run(15_000)
        assert network.received[7].pop() == bytes(link)
        assert not network.frames, "the search for routes does not end"


def test_a_restarted_node_does_not_get_a_message_again():
    network = Network(2)
    network.publish(0, b"once")
    network.run(40)
    network.frames.clear()  # the acknowledgment
    network.ids[1] = ProcessId(2, 2)
    network.routers[1] = network.make_router(1)
    for node in (1, 0):
        network.set_members(node)
        network.run(1_000)
    assert network.received[1] == [b"once"]


def test_a_silent_peer_delays_one_subscription_and_its_messages_are_bounded_and_counted():
    network = Network(2)
    network.cut = {(0, 1)}
    network.subscribe(0)
    network.subscribe(0, 2)
    assert network.now_ms == UNRESPONSIVE_MS + 20
    for _ in range(50):
        network.publish(0, bytes(1 << 20))
    network.run(ABANDON_MS)
    assert network.drops == {"slow-peer": 18, "unreachable-peer": 32}
    network.cut = set()
    network.run(2_000)
    assert (network.received[1], network.count_at(1)) == ([], 2)


def test_a_peer_whose_subscriptions_do_not_fit_gets_every_message():
    network = Network(2, limits=LIMITS._replace(table_bytes=1))
    network.subscribe(1)
    network.publish(0, b"")
    network.run(100)
    assert (network.received[1], network.count_at(0)) == ([b""], 0)


def test_a_subscription_does_not_wait_for_a_peer_whose_process_has_ended() -> None:
    network = Network(2)
    router = network.routers[0]
    router.set_count(NEWS, 1)
    barrier = router.barrier(0)
    assert not router.is_passed(barrier, 0)
    network.ids[1] = ProcessId(2, 2)
    network.set_members(0)
    assert router.is_passed(barrier, 0)
