"""What was lost with a connection is resent on the next one, without waiting for a timeout."""

import pytest

from kvgossip.config import Mechanism, Tuning
from kvgossip.lab.sim.hosts import address_of
from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.replica.peer_events import RECONNECT_SYNC_INTERVAL_MS
from kvgossip.replica.repair.initiator import ExchangePhase
from kvgossip.replica.repair.responder import PATIENCE_MS
from kvgossip.wire.codec import decode
from kvgossip.wire.messages import ClockShare, Compare, ExchangeOpen, Fetch, Give
from kvgossip.wire.push_kinds import BACKLOG_DELIVERED, BACKLOG_NOTICE
from tests.replica.manual_replica import kv
from tests.simulation.experiments.harness import Harness
from tests.simulation.world.network import WanLink
from tests.suites import cases

SOON_MS = 70
"""Shorter than any retransmission delay."""


def lose_frames(harness: Harness) -> None:
    harness.network.intercept = lambda source, target, data: None


def reconnect(harness: Harness, intercept=None) -> None:
    harness.network.intercept = intercept
    for node, peer in (harness.nodes, harness.nodes[::-1]):
        harness.cluster.feed(node, lambda replica, now, to=peer.address: replica.handle_connected(to, now))
        harness.cluster.feed(node, lambda replica, now, to=peer.address: replica.handle_reconnected(to, now))


@cases(("write_count", "duration_ms"), [(1, 500), (50, 500), (1, 1_500)], ci=1)
@pytest.mark.parametrize("path", ["single keys", "batches", "zones"])
def test_both_ends_resend_their_pushes(path: str, write_count: int, duration_ms: int) -> None:
    tuning = Tuning(fanout=1) if path == "single keys" else Tuning()
    harness = Harness(2, 1, tuning, zones=("a", "b") if path == "zones" else ())
    lose_frames(harness)
    nodes = harness.nodes
    keys = [harness.write(node, f"{node.name}/{number}") for node in nodes for number in range(write_count)]
    harness.run(duration_ms)
    reconnect(harness)
    harness.run_and_check(SOON_MS)
    assert all(harness.has_key(node, key) for node in nodes for key in keys)


def request_exchange(harness: Harness) -> None:
    initiator, responder = harness.nodes
    scheduler = initiator.running.exchanges.scheduler
    harness.cluster.feed(initiator, lambda _, now: scheduler.request(responder.address, now.monotonic_ms))
    harness.write(initiator, "another input")


@pytest.mark.parametrize("lost", [ExchangeOpen, Compare | Give])
def test_an_exchange_repeats_its_lost_request(lost: type) -> None:
    harness = Harness(2, 1, Tuning(mechanism=Mechanism.ANTI_ENTROPY))
    writer, reader = harness.nodes
    harness.network.intercept = lambda source, target, data: None if isinstance(decode(data), lost) else data
    key = harness.write(writer, "key")
    harness.run(10)
    request_exchange(harness)
    harness.run(500)
    assert not harness.has_key(reader, key)
    reconnect(harness)
    harness.run_and_check(SOON_MS)
    assert harness.has_key(reader, key)


@pytest.mark.parametrize("event", ["none", "equal roots", "send failed", "restart"])
def test_no_slot_stays_reserved_for_a_peer_that_has_no_reason_to_ask_again(event: str) -> None:
    harness = Harness(2, 1, warmup_ms=1_000)
    peer, node = harness.nodes
    exchanges, now_ms = node.running.exchanges, node.now(harness.scheduler.now_us).monotonic_ms
    for refused_ms in range(now_ms - PATIENCE_MS, now_ms + 1, 100):
        exchanges._responder.sessions.record_refused(peer.address, refused_ms)
    if event == "equal roots":
        request_exchange(harness)
    elif event == "send failed":
        exchanges.handle_send_failed(peer.address, now_ms)
    elif event == "restart":
        exchanges.handle_peer_restart(peer.address)
    harness.run(10)
    assert exchanges._is_busy(now_ms + 10) == (event == "none")


def test_an_exchange_resends_its_lost_clock() -> None:
    harness = Harness(2, 1, Tuning(mechanism=Mechanism.ANTI_ENTROPY))
    writer = harness.nodes[0]
    harness.network.intercept = lambda source, target, data: (
        None if isinstance(decode(data), ClockShare) else data
    )
    harness.write(writer, "key")
    harness.run(10)
    request_exchange(harness)
    harness.run(500)
    exchange = writer.running.exchanges.scheduler.current
    assert not exchange.is_finished
    reconnect(harness)
    harness.run_and_check(SOON_MS)
    assert exchange.phase is ExchangePhase.COMPLETE


def test_an_unopened_exchange_is_postponed_briefly() -> None:
    harness = Harness(2, 1, Tuning(mechanism=Mechanism.ANTI_ENTROPY))
    node, peer = harness.nodes
    lose_frames(harness)
    request_exchange(harness)
    harness.run(500)
    exchange = node.running.exchanges.scheduler.current
    assert exchange.phase is ExchangePhase.OPENING
    harness.network.intercept = None
    harness.cluster.feed(node, lambda replica, now: replica.handle_reconnected(peer.address, now))
    harness.run_and_check(SOON_MS)
    assert exchange.phase is ExchangePhase.POSTPONED
    assert harness.has_key(peer, kv("another input"))


def test_an_unopened_exchange_lets_gossip_go_first() -> None:
    harness = Harness(2, 1)
    lose_frames(harness)
    key = harness.write(harness.nodes[1], "key")
    request_exchange(harness)
    harness.run(500)
    sent = []
    reconnect(harness, lambda source, target, data: sent.append(type(decode(data))) or data)
    harness.run_and_check(SOON_MS)
    assert harness.has_key(harness.nodes[0], key)
    assert not {Compare, Fetch, Give}.intersection(sent)


def test_acknowledged_pushes_are_not_resent() -> None:
    harness = Harness(2, 1)
    harness.write(harness.nodes[0], "key")
    harness.run(100)
    reconnect(harness)
    harness.run_and_check(SOON_MS)
    assert harness.count("rumors_sent") == 1


@pytest.mark.slow
@pytest.mark.parametrize(("outage_ms", "limit_ms"), [(0, 200), (3_000, 2_000), (5_000, 2_000)])
def test_an_announced_backlog_does_not_delay_its_own_delivery(outage_ms: int, limit_ms: int) -> None:
    """After the notice, the receiver refuses anti-entropy while it waits for the lost push.

    After an outage, anti-entropy may already be running, so pushing the backlog could send it twice.
    """
    harness = Harness(2, 1, zones=("a", "b"))
    node, peer = harness.nodes
    notices = []

    def fail_after_the_notice(source, target, data):
        if notices:
            return None
        if decode(data) == BACKLOG_NOTICE:
            notices.append(data)
        return data

    harness.network.intercept = fail_after_the_notice
    keys = [harness.write(node, str(number)) for number in range(500)]
    harness.run(50 + outage_ms)
    assert notices
    assert not harness.has_key(peer, keys[-1])
    reconnect(harness)
    harness.run_and_check(limit_ms)
    assert all(harness.has_key(peer, key) for key in keys)
    assert bool(harness.count("entries_by_exchange")) == bool(outage_ms)


@pytest.mark.slow
@pytest.mark.parametrize(("round_trip_ms", "is_pushed"), [(300, True), (600, False)])
def test_a_backlog_is_left_to_anti_entropy_on_a_long_route(round_trip_ms: int, is_pushed: bool) -> None:
    harness = Harness(2, 1, zones=("a", "b"))
    node, peer = harness.nodes
    harness.network.wan_link = WanLink(round_trip_ms * MS // 2, 2_500_000, SECOND)
    harness.network.zones.update({node.address: "a", peer.address: "b"})
    harness.write(node, "first")
    harness.run(1_000)
    keys = [harness.write(node, f"{number:0100}") for number in range(1_000)]
    harness.run(100)
    reconnect(harness)
    harness.run(5_000)
    assert all(harness.has_key(peer, key) for key in keys)
    assert (harness.count("entries_by_exchange") == 0) == is_pushed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("write_count", "peer_index", "is_withdrawn"), [(500, 1, True), (500, 2, False), (1, 1, False)]
)
def test_only_the_notice_of_a_lost_push_is_withdrawn(
    write_count: int, peer_index: int, is_withdrawn: bool
) -> None:
    harness = Harness(3, 1, zones=("a", "b", "b"))
    node, peer = harness.nodes[0], harness.nodes[peer_index]
    sent = []
    harness.network.intercept = lambda source, target, data: sent.append(decode(data))
    for number in range(write_count):
        harness.write(node, str(number))
    harness.run(50)
    harness.cluster.feed(node, lambda replica, now: replica.handle_reconnected(peer.address, now))
    harness.run(10)
    assert (BACKLOG_DELIVERED in sent) == is_withdrawn


@pytest.mark.slow
@pytest.mark.parametrize("is_awaited", [True, False], ids=["other links wait", "no link waits"])
@pytest.mark.parametrize("zones", [(), ("a", "b", "b")], ids=["one zone", "two zones"])
def test_the_first_link_repairs_what_gossip_holds_for_the_waiting_ones(zones, is_awaited) -> None:
    harness = Harness(3, 1, Tuning(mechanism=Mechanism.ANTI_ENTROPY), zones=zones)
    node, peer, waiting = harness.nodes
    key = harness.write(node, "key")
    node.running.set_awaited_link_source(lambda address: is_awaited and address == waiting.address)
    harness.run(10)
    harness.cluster.feed(node, lambda replica, now: replica.handle_reconnected(peer.address, now))
    harness.run_and_check(SOON_MS)
    assert harness.has_key(peer, key) == is_awaited


def test_a_peer_that_is_not_a_live_member_gets_no_exchange_for_its_link() -> None:
    harness = Harness(2, 1)
    node = harness.nodes[0]
    node.running.set_awaited_link_source(lambda address: True)
    harness.cluster.feed(node, lambda replica, now: replica.handle_reconnected(address_of(9), now))
    assert node.running.exchanges.scheduler.exchange_with(address_of(9)) is None


def test_links_that_return_in_turns_start_one_exchange_per_interval(monkeypatch) -> None:
    monkeypatch.setattr("kvgossip.replica.repair.scheduler.JOIN_EXCHANGES_MAX", 0)  # a large cluster
    harness = Harness(3, 1, Tuning(mechanism=Mechanism.ANTI_ENTROPY, exchange_interval_ms=3_600_000))
    node, peer, waiting = harness.nodes
    node.running.set_awaited_link_source(lambda address: address == waiting.address)
    arrivals = []
    for number, pause_ms in enumerate((10, 10, RECONNECT_SYNC_INTERVAL_MS)):
        key = harness.write(node, f"key/{number}")
        harness.run(pause_ms)
        harness.cluster.feed(node, lambda replica, now: replica.handle_reconnected(peer.address, now))
        harness.run_and_check(SOON_MS)
        arrivals.append(harness.has_key(peer, key))
    assert arrivals == [True, False, True]
