"""When a session probes, retransmits and gives up, with the test in the role of the peer."""

import pytest

from kvgossip.replica.flow_control.retransmission import STALL_MS_MAX
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.repair.in_flight import (
    KEEPALIVE_MS,
    OFFER_TIMEOUTS,
    SENDS_MAX,
    UNANSWERED_MS_MAX,
    InFlightRequests,
)
from kvgossip.wire.messages import ClockShare, Fetch, Fetched, Offer
from tests.replica.manual_replica import kv, with_tuning
from tests.replica.repair.in_flight_driver import OPENING, PEER, SESSION, TIMEOUT_MS, Initiator, response_to

LARGE = Offer(kv("large"), digest=0, size=100_000, dots=())


# -- timers


def test_early_timer_sends_nothing() -> None:
    initiator = Initiator()
    initiator.fetch(0)
    assert initiator.fire_timer(TIMEOUT_MS - 1) == []
    assert len(initiator.fire_timer(TIMEOUT_MS)) == 1
    assert initiator.fire_timer(TIMEOUT_MS) == []


def test_no_keepalive_is_sent_before_the_session_is_open() -> None:
    """If ``ExchangeOpen`` was lost, the peer would respond with ``ExchangeOver`` and fail the session."""
    outbox, timeout_ms = Outbox(), 2 * KEEPALIVE_MS
    tuning = with_tuning(exchange_timeout_ms=timeout_ms)
    in_flight = InFlightRequests(PEER, SESSION, tuning=tuning, outbox=outbox, now_ms=0)
    in_flight.send(OPENING, 0)
    for now_ms in (KEEPALIVE_MS, timeout_ms):
        assert in_flight.handle_timer(now_ms)
    assert outbox.take() == [(PEER, OPENING), (PEER, OPENING)]


def test_session_does_not_time_out_while_it_waits_only_for_the_local_disk() -> None:
    initiator = Initiator()
    request = initiator.in_flight.match_response(response_to(initiator.fetch(0)), 1)
    assert request is not None
    request.is_merging = True
    assert initiator.in_flight.handle_timer(2 * UNANSWERED_MS_MAX)


def test_clock_swap_behind_other_traffic_is_limited_by_time_and_not_by_retries() -> None:
    initiator = Initiator()
    share = ClockShare(SESSION, initiator.in_flight.next_sequence, index=0, clock=b"", root=0)
    initiator.send(share, 0)
    record_traffic = initiator.in_flight.session_timeout.handle_peer_activity
    resent_ms = initiator.ignore(share, UNANSWERED_MS_MAX - 1, record_traffic)
    assert resent_ms is not None
    assert len(resent_ms) > SENDS_MAX
    assert not initiator.in_flight.handle_timer(UNANSWERED_MS_MAX)


# -- loss probes


def test_lost_request_is_resent_as_soon_as_a_probe_overtakes_it_even_while_an_offer_is_fetched() -> None:
    initiator = Initiator()
    initiator.give(0, LARGE)
    lost = initiator.fetch(0)
    probe, _ = initiator.fire_timer(TIMEOUT_MS)
    assert initiator.respond(probe, TIMEOUT_MS + 1) == [lost]


def test_probe_proves_nothing_about_a_request_or_copy_that_was_sent_after_it() -> None:
    initiator = Initiator()
    lost = initiator.fetch(0)
    [first_probe] = initiator.fire_timer(TIMEOUT_MS)
    [second_probe] = initiator.fire_timer(2 * TIMEOUT_MS)
    initiator.fetch(2 * TIMEOUT_MS)
    assert initiator.respond(first_probe, 2 * TIMEOUT_MS + 1) == [lost]
    assert initiator.respond(second_probe, 2 * TIMEOUT_MS + 2) == []


@pytest.mark.parametrize("is_peer_busy", [False, True])
def test_push_that_is_always_lost_fails_the_session(is_peer_busy: bool) -> None:
    initiator = Initiator()
    each_timeout = initiator.request_other_chunk if is_peer_busy else lambda _: None
    assert initiator.ignore(initiator.give(0), 2 * SENDS_MAX * TIMEOUT_MS, each_timeout) is None


# -- offers


def test_offer_is_resent_only_once_the_peer_has_stopped_fetching_it() -> None:
    initiator, fetched_until_ms = Initiator(), 10 * TIMEOUT_MS

    def request_chunk(now_ms: int) -> None:
        if now_ms <= fetched_until_ms:
            initiator.in_flight.handle_chunk_requested(LARGE.key, now_ms)

    stalled_ms = fetched_until_ms + OFFER_TIMEOUTS * TIMEOUT_MS
    assert initiator.ignore(initiator.give(0, LARGE), stalled_ms, request_chunk) == [stalled_ms]


def test_offer_that_an_idle_peer_never_fetches_fails_the_session() -> None:
    initiator = Initiator()
    assert initiator.ignore(initiator.give(0, LARGE), 2 * SENDS_MAX * TIMEOUT_MS) is None


def test_offer_may_wait_indefinitely_while_the_peer_fetches_other_entries() -> None:
    initiator = Initiator()
    until_ms = 2 * SENDS_MAX * STALL_MS_MAX
    resent_ms = initiator.ignore(initiator.give(0, LARGE), until_ms, initiator.request_other_chunk)
    assert resent_ms is not None
    assert SENDS_MAX < len(resent_ms) <= until_ms // STALL_MS_MAX


# -- round-trip samples


@pytest.mark.parametrize(("cause", "shrinks"), [("congestion", True), ("loss", False), ("chunks", False)])
def test_late_response_shrinks_the_messages_only_if_congestion_delayed_it(cause: str, shrinks: bool) -> None:
    initiator = Initiator()
    bytes_before = initiator.in_flight.window.message_bytes_max
    request = initiator.give(0, LARGE) if cause == "chunks" else initiator.fetch(0)
    if cause == "chunks":  # a prompt push shows that the peer's commit is not the cause
        initiator.respond(initiator.give(0), 1)
    if cause == "loss":
        assert initiator.ignore(request, TIMEOUT_MS) == [TIMEOUT_MS]
    initiator.respond(request, TIMEOUT_MS + 1)
    assert (initiator.in_flight.window.message_bytes_max < bytes_before) == shrinks


def test_a_response_just_after_a_reconnect_does_not_cancel_the_probe() -> None:
    initiator = Initiator()
    answered, lost = initiator.fetch(0), initiator.fetch(0)
    in_flight = initiator.in_flight
    in_flight.handle_connected(10)
    in_flight.handle_reconnected(10)
    in_flight.match_response(Fetched(SESSION, answered.sequence, (), (), 1, 0, b""), 10)
    in_flight.remove(answered.sequence)
    in_flight.handle_timer(11)
    [probe] = initiator.take_sent()
    assert isinstance(probe, Fetch)
    in_flight.match_response(Fetched(SESSION, probe.sequence, (), (), 0, 0, b""), 12)
    assert initiator.take_sent() == [lost]
