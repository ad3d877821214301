"""What the end of an exchange proves, and that nothing is sent after it.

A majority read counts a peer once an exchange with it ``has_received_all``.
"""

import pytest
from msgspec import structs

from kvgossip.replica.flow_control.repair_limits import PeerLink
from kvgossip.replica.flow_control.token_bucket import BandwidthLimit
from kvgossip.replica.repair.initiator import Exchange, ExchangePhase
from kvgossip.replica.repair.repair_log import Outcome
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import kv
from tests.replica.stores import ExchangePeer, Wire, assert_converged, synced_pair


def run(a: ExchangePeer, b: ExchangePeer) -> Exchange:
    exchange = a.open(b)
    assert Wire(a, b).run(exchange) is ExchangePhase.COMPLETE
    return exchange


def respond(a: ExchangePeer, b: ExchangePeer) -> messages.Message:
    """Deliver the only request of ``a``, and return the response without delivering it."""
    [(_, request)] = a.outbox.take()
    b.receive(a.address, codec.encode(request), 0)
    [(_, response)] = b.outbox.take()
    return response


def pair_with_unlisted_write() -> tuple[ExchangePeer, ExchangePeer]:
    """Return two peers with equal clocks, although ``b`` has one more write. No clock swap follows."""
    a, b = synced_pair(3)
    b.put("unlisted")
    b.clock = a.clock
    return a, b


# -- having all of the peer's writes


def test_exchange_has_received_all_only_once_it_is_complete() -> None:
    a, b = synced_pair(3)
    b.put("x")
    exchange, wire = a.open(b), Wire(a, b)
    while not exchange.is_finished:
        assert not exchange.has_received_all
        assert wire.step()
    assert exchange.has_received_all
    assert exchange.outcome is Outcome.COMPLETE
    assert_converged(a, b)


def test_exchange_that_completes_without_a_rejected_entry_has_not_received_all() -> None:
    a, b = pair_with_unlisted_write()
    a.rejects = lambda key: True
    exchange = run(a, b)
    assert a.entry(kv("unlisted")) is None
    assert not exchange.has_received_all
    assert exchange.outcome is Outcome.INCOMPLETE


def test_repair_proves_nothing_to_a_node_with_a_full_disk() -> None:
    """It cannot tell whether the peer has withheld values."""
    a, b = pair_with_unlisted_write()
    a.full_disks = {a.address}
    assert not run(a, b).has_received_all


def test_equal_roots_are_proof_even_with_a_full_disk() -> None:
    a, b = synced_pair(3)
    a.full_disks = {a.address}
    assert run(a, b).has_received_all


def test_rejected_push_leaves_the_repair_incomplete_although_all_was_received() -> None:
    a, b = synced_pair(3)
    a.put("x")
    b.rejects = lambda key: True
    exchange = run(a, b)
    assert exchange.has_received_all
    assert exchange.outcome is Outcome.INCOMPLETE


def test_roots_with_equal_sums_but_different_row_counts_are_repaired() -> None:
    a, b = synced_pair(3)
    b.put("x")
    exchange = a.open(b)
    opened = respond(a, b)
    assert isinstance(opened, messages.ExchangeOpened)
    exchange.handle_opened(structs.replace(opened, root=a.store.tree.root.sum), 0, link=a.link)
    Wire(a, b).run(exchange)
    assert_converged(a, b)


@pytest.mark.parametrize("differs", [False, True])
def test_node_that_may_not_receive_postpones_only_an_exchange_with_differences(differs: bool) -> None:
    a, b = synced_pair(3)
    b.put_many(["x"] * differs)
    exchange = a.open(b)
    opened = respond(a, b)
    assert isinstance(opened, messages.ExchangeOpened)
    exchange.handle_opened(opened, 0, may_receive=False, link=a.link)
    assert exchange.phase is (ExchangePhase.POSTPONED if differs else ExchangePhase.COMPLETE)
    assert exchange.has_received_all != differs


# -- ending early


def test_only_an_unanswered_opening_times_out_in_favor_of_other_peers() -> None:
    """The scheduler aborts such an exchange. A repair that stalls for as long must be left to recover."""
    a, b = synced_pair(3)
    b.put("x")
    exchange, timeout_ms = a.open(b), a.tuning.exchange_timeout_ms
    assert not exchange.has_open_timed_out(timeout_ms - 1)
    assert exchange.has_open_timed_out(timeout_ms)
    a.receive(b.address, codec.encode(respond(a, b)), 0)
    assert not exchange.has_open_timed_out(10 * timeout_ms)


def merging_exchange(a: ExchangePeer, b: ExchangePeer) -> tuple[Exchange, int]:
    """Return an exchange that waits for the merge of a response, and the sequence number of that."""
    b.put("k0", b"new")
    exchange = a.open(b)
    a.receive(b.address, codec.encode(respond(a, b)), 0)
    response = respond(a, b)
    assert isinstance(response, messages.Compared)
    assert exchange.handle_response(response, 0) is not None
    return exchange, response.sequence


def test_session_that_is_aborted_during_a_merge_pushes_nothing_back() -> None:
    """It may have ended because of a new GC horizon, under which its rows must not be sent."""
    a, b = synced_pair(3)
    exchange, sequence = merging_exchange(a, b)
    exchange.abort()
    exchange.handle_merged(
        sequence, changed_count=1, rejected_count=0, outdated_at_sender=[kv("k0")], now_ms=0
    )
    assert [type(message) for _, message in a.outbox.take()] == [messages.ExchangeOver]
    assert exchange.outcome is Outcome.INCOMPLETE


def test_merge_that_is_reported_twice_pushes_back_once() -> None:
    a, b = synced_pair(3)
    exchange, sequence = merging_exchange(a, b)
    for _ in range(2):
        exchange.handle_merged(
            sequence, changed_count=1, rejected_count=0, outdated_at_sender=[kv("k0")], now_ms=0
        )
    assert [type(message) for _, message in a.outbox.take()] == [messages.Give]


@pytest.mark.parametrize("is_aborted", [False, True])
def test_throttled_push_is_sent_when_the_limit_allows_unless_the_session_has_ended(is_aborted: bool) -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    a.put_many(["x", "y", "z"], bytes(5_000))
    a.link = PeerLink(BandwidthLimit(1_000))
    exchange, wire = a.open(b), Wire(a, b)
    while wire.step():
        pass
    assert len(b.rows()) == 1, "the first value uses up the limit"
    if is_aborted:
        exchange.abort()
    exchange.resume(60_000)
    assert any(isinstance(message, messages.Give) for _, message in a.outbox.take()) != is_aborted
