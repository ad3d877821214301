"""A delta transfer runs only where it helps, sends each entry once, and stays within its limits."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

import pytest

from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import Key
from kvgossip.replica.flow_control.token_bucket import BandwidthLimit
from kvgossip.replica.repair.delta_scan import SAMPLE_BYTES_MAX, DeltaScan
from kvgossip.replica.repair.delta_transfer import DeltaRequest, DeltaState, DeltaTransfer
from kvgossip.replica.repair.repair_phase import RepairPhase
from kvgossip.wire import messages
from tests.replica.manual_replica import kv, with_tuning
from tests.replica.stores import ExchangePeer, Wire, assert_converged, exchange_once, synced_pair

ROW_COUNT = 120
NAMES = [f"k{i}" for i in range(ROW_COUNT)]
TUNING = with_tuning(batch_rows_max=4, exchange_requests_max=2)


@pytest.fixture(autouse=True)
def without_journals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RepairPhase, "_plan_journal_diff", lambda *_: None)


def pair(row_count: int = ROW_COUNT, *, dots_min: int = 2) -> tuple[ExchangePeer, ExchangePeer]:
    a, b = synced_pair(row_count, tuning=TUNING)
    for side in (a, b):
        side.responder.delta_state.dots_min = dots_min
    return a, b


def delta_steps(wire: Wire) -> list[messages.Fetched | messages.Give]:
    steps: list[messages.Fetched | messages.Give] = [*wire.sent(messages.Fetched), *wire.sent(messages.Give)]
    return [step for step in steps if step.delta_after]


def delta_keys(wire: Wire) -> list[Key]:
    return [entry.key for step in delta_steps(wire) for entry in step.entries]


# -- when it runs


@pytest.mark.parametrize("is_pull", [True, False], ids=["pull", "push"])
def test_delta_delivers_all_writes_of_either_node(is_pull: bool) -> None:
    a, b = pair()
    (b if is_pull else a).put_many(NAMES[:40], b"new")
    assert len(delta_keys(exchange_once(a, b))) == 40
    assert_converged(a, b)


@pytest.mark.parametrize("empty_initiates", [True, False])
def test_empty_node_is_filled_without_the_round_trip_for_a_delta(empty_initiates: bool) -> None:
    a, b = pair(0)
    (b if empty_initiates else a).put_many(NAMES[:10])
    assert not exchange_once(a, b).messages[messages.DeltaOpen]
    assert_converged(a, b)


@pytest.mark.parametrize("equal", ["rows", "clocks"])
def test_no_delta_is_requested_unless_both_the_rows_and_the_clocks_differ(equal: str) -> None:
    a, b = pair(10)
    b.put("x")
    if equal == "rows":
        b.purge(kv("x"))
    else:
        a.clock = b.clock
    assert not exchange_once(a, b).messages[messages.DeltaOpen]
    assert_converged(a, b)


def test_small_store_is_repaired_without_the_round_trip_for_a_delta() -> None:
    a, b = pair(20, dots_min=32)
    b.put_many(NAMES[:20], b"new")
    assert not exchange_once(a, b).messages[messages.DeltaOpen]


def test_declined_delta_costs_no_second_comparison_of_the_root() -> None:
    a, b = pair(dots_min=32)
    b.put_many(NAMES[:10], b"new")
    wire = exchange_once(a, b)
    assert (wire.messages[messages.DeltaOpen], delta_keys(wire)) == (1, [])
    assert all(parent.bits > 0 for compare in wire.sent(messages.Compare) for parent in compare.children)


def test_nearly_empty_node_is_not_sent_a_delta() -> None:
    """Streaming its empty ranges needs no scan, and keeps many requests in flight from the start."""
    a, b = pair(1)
    b.put_many(NAMES[1:])
    assert delta_keys(exchange_once(a, b)) == []
    assert_converged(a, b)


def test_push_waits_until_the_pull_is_merged_so_that_versions_that_lose_are_not_sent() -> None:
    a, b = pair()
    b.put_many([*NAMES[:10], "x", "y", "z"], b"loses")
    a.put_many(NAMES[:10], b"wins")
    state = b.responder.delta_state
    transfer = DeltaTransfer(
        1, state, store=b.store, clock=b.clock, peer_row_count=ROW_COUNT, is_behind=False, tuning=b.tuning
    )
    transfer.handle_opened(messages.DeltaOpened(1, 1, encode_clock(a.clock), b"", entry_count=10))
    transfer.handle_fetched(messages.Fetched(1, 2, (), (), 0, 0, b"", messages.DELTA_END))
    next_request = partial(transfer.next_request, 3, bytes_max=10_000, may_push=True, may_pull=True)
    requests = [next_request(is_idle=False)]
    b.merge(tuple(messages.InlineEntry(*row) for row in a.rows().items()), ())
    requests += iter(partial(next_request, is_idle=True), None)
    pushed = [entry.key for give in requests if isinstance(give, messages.Give) for entry in give.entries]
    assert pushed == [kv("x"), kv("y"), kv("z")]


# -- disks that are full, or reject entries


@pytest.mark.parametrize("is_pull", [True, False], ids=["pull", "push"])
def test_no_delta_is_requested_for_a_full_disk(is_pull: bool) -> None:
    a, b = pair(10)
    sender, full = (b, a) if is_pull else (a, b)
    sender.put_many(NAMES[:10], b"new")
    a.full_disks = b.full_disks = {full.address}
    assert not exchange_once(a, b).messages[messages.DeltaOpen]


@pytest.mark.parametrize("is_pull", [True, False], ids=["pull", "push"])
@pytest.mark.parametrize("is_reported", [True, False], ids=["reported", "rejected"])
def test_delta_stops_once_the_receiver_cannot_store_it(is_pull: bool, is_reported: bool) -> None:
    a, b = pair()
    sender, receiver = (b, a) if is_pull else (a, b)
    sender.put_many(NAMES, b"new")

    def fill_disk(message: messages.Message) -> None:
        if is_reported and isinstance(message, messages.Fetched | messages.Give):
            a.full_disks = b.full_disks = {receiver.address}

    receiver.rejects = lambda key: not is_reported and key == kv("k0")
    wire = Wire(a, b, before_delivery=fill_disk)
    wire.run(a.open(b))
    assert 0 < len(delta_steps(wire)) <= TUNING.exchange_requests_max


# -- limits


@pytest.mark.parametrize("is_pull", [True, False], ids=["pull", "push"])
def test_delta_waits_for_the_bandwidth_limit_and_then_continues(is_pull: bool) -> None:
    a, b = pair(20)
    sender, receiver = (b, a) if is_pull else (a, b)
    sender.put_many(NAMES[:20], bytes(1_000))
    bandwidth = BandwidthLimit(2_000)
    a.link = replace(a.link, bandwidth=bandwidth)
    exchange, wire = a.open(b), Wire(a, b)
    while not exchange.is_finished:
        if not wire.step():
            wire.now_ms += 100
            exchange.resume(wire.now_ms)
    assert len(delta_keys(wire)) == 20
    assert wire.now_ms > 5_000
    assert receiver.rows() == sender.rows()


def test_pull_from_an_initiator_that_is_behind_outlasts_the_bandwidth_limit() -> None:
    """Such a node plans no push, so only its remaining fetches keep the transfer open."""
    side = ExchangePeer(1)
    transfer = DeltaTransfer(
        1, DeltaState(), store=side.store, clock=side.clock, peer_row_count=9, is_behind=True, tuning=TUNING
    )
    transfer.handle_opened(messages.DeltaOpened(1, 1, b"", b"", entry_count=9))
    assert transfer.next_request(2, bytes_max=100, may_push=True, may_pull=False, is_idle=True) is None
    assert transfer.has_requests


def test_step_ends_with_the_entry_that_reaches_the_size_limit_and_the_next_resumes_there() -> None:
    side = ExchangePeer(1)
    side.put_many(NAMES[:7], bytes(1_000))
    scan = DeltaScan(side.store, side.clock, b"", side.tuning)
    assert [len(scan.take(2_500).entries) for _ in range(3)] == [3, 3, 1]


def test_sample_of_large_rows_reads_a_bounded_number_of_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node serves no clients meanwhile."""
    side = ExchangePeer(1)
    side.put_many(NAMES, bytes(50_000))
    get_many, read_keys = side.store.get_many, list[Key]()

    def record(keys: Sequence[Key]) -> list[bytes | None]:
        read_keys.extend(keys)
        return get_many(keys)

    monkeypatch.setattr(side.store, "get_many", record)
    assert DeltaScan(side.store, side.clock, b"", side.tuning).estimate_share() == 1
    assert len(read_keys) * 50_000 < 1.5 * SAMPLE_BYTES_MAX


def test_position_of_an_interrupted_delta_is_forgotten_once_the_clock_is_complete() -> None:
    """Otherwise the next delta would skip all keys before that position."""
    a, b = pair()
    a.responder.delta_state.record_committed(kv("k5"), 1)
    b.put_many(NAMES[:40], b"new")
    assert len(delta_keys(exchange_once(a, b))) == 40


@pytest.mark.parametrize(("write_count", "sent_count"), [(3, 0), (1, 8)], ids=["rewritten", "resumed"])
def test_announced_size_counts_the_rows_still_to_send_and_not_the_writes(
    write_count: int, sent_count: int
) -> None:
    """The receiver reports it as its replication lag."""
    a, b = pair()
    for _ in range(write_count):
        b.put_many(NAMES[:40], b"new")
    after = kv(sorted(NAMES[:40])[sent_count - 1]) if sent_count else b""
    request = DeltaRequest(encode_clock(a.clock), after)
    scan = b.responder.delta_state.plan_scan(
        b.store, b.clock, request, peer_row_count=ROW_COUNT, tuning=TUNING
    )
    assert scan is not None
    assert scan.remaining_count == 40 - sent_count
