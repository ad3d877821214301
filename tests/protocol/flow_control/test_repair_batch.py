"""Repair sends its batches in parts, and has as many entries in flight as it would with whole batches."""

from itertools import accumulate, count

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.protocol.anti_entropy.initiator import Phase
from kvgossip.protocol.anti_entropy.request_window import LOCAL_REQUESTS, PeerLink, Window
from kvgossip.protocol.flow_control.repair_batch import backlog_parts, exchange_parts
from kvgossip.protocol.gossip.log_replay import MISSED_SEQUENCES, PUSHES_MAX, LogReplay
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire import messages as m
from tests.protocol.stores import Side, Wire, assert_converged, kv

BATCH_ROWS = Tuning().batch_rows_max


@pytest.mark.parametrize(
    ("batch_rows", "backlog", "exchange"),
    [
        (4, (1, 4), (1, 4)),
        (255, (1, 255), (1, 255)),
        (512, (4, 128), (2, 256)),
        (2_048, (4, 512), (2, 1_024)),
    ],
)
def test_parts_follow_the_batch_size(
    batch_rows: int, backlog: tuple[int, int], exchange: tuple[int, int]
) -> None:
    tuning = Tuning(batch_rows_max=batch_rows)
    assert (backlog_parts(tuning), exchange_parts(tuning)) == (backlog, exchange)


def test_a_large_backlog_goes_in_small_pushes_with_whole_batches_in_flight() -> None:
    outbox = Outbox()
    missed = LogReplay(Address("a:1"), Tuning(), outbox, count(MISSED_SEQUENCES), takes_wait=False)
    lacked = [m.Carried(kv(f"k{number}"), b"1") for number in range(3_000)]
    missed.begin(lacked, 0)
    arrived: list[m.Carried] = []
    in_flight = []
    while pushes := [push for _, push in outbox.take() if isinstance(push, m.RumorPush)]:
        missed.check_invariants()
        in_flight.append(sum(len(push.entries) for push in pushes))
        for push in pushes:
            assert len(push.entries) <= 128
            arrived += push.entries
            assert missed.handle_answer(m.RumorAnswer(push.sequence, bytes(len(push.entries))), 1)
    assert arrived == lacked
    assert max(in_flight) == PUSHES_MAX * BATCH_ROWS


@pytest.mark.long
@pytest.mark.parametrize("is_given", [True, False], ids=["given", "fetched"])
def test_a_bootstrap_goes_in_half_batches_with_twice_the_requests(is_given: bool) -> None:
    full, empty = Side(1), Side(2)
    full.put_many(f"k{number}" for number in range(LOCAL_REQUESTS * BATCH_ROWS + 200))
    sent: list[m.Message] = []
    wire = Wire(full, empty, before=sent.append)
    exchange = full.open(empty) if is_given else empty.open(full)
    assert wire.run(exchange) is Phase.COMPLETE
    assert_converged(full, empty)
    carrying = [message for message in sent if isinstance(message, m.Give | m.Fetched)]
    assert max(len(message.entries) for message in carrying) == BATCH_ROWS // 2
    if is_given:
        unanswered = accumulate(isinstance(each, m.Give) - isinstance(each, m.Given) for each in sent)
        assert LOCAL_REQUESTS < max(unanswered) <= 2 * LOCAL_REQUESTS
    else:
        streams = [each for each in sent if isinstance(each, m.Fetch) and not each.after]
        assert len(streams) == 2 * LOCAL_REQUESTS


@pytest.mark.parametrize(
    ("link", "lacked_count"),
    [(PeerLink(), LOCAL_REQUESTS * BATCH_ROWS), (PeerLink(sizes_responses=False), 1_000_000)],
    ids=["few entries", "a release that sends whole batches"],
)
def test_other_exchanges_keep_their_number_of_requests(link: PeerLink, lacked_count: int) -> None:
    assert Window(Tuning(), link, round_trip_ms=1, lacked_count=lacked_count).requests_max == LOCAL_REQUESTS
