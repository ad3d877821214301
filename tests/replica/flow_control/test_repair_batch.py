"""Repair splits its batches, but keeps as many entries in flight as with unsplit batches."""

from itertools import accumulate

import pytest

from kvgossip.config import Tuning
from kvgossip.replica.flow_control.repair_batch import (
    LAN_REQUESTS,
    exchange_message_limits,
)
from kvgossip.replica.flow_control.repair_limits import PeerLink
from kvgossip.replica.repair.initiator import ExchangePhase
from kvgossip.replica.repair.request_window import RequestWindow
from kvgossip.wire import messages
from tests.replica.stores import ExchangePeer, Wire, assert_converged

BATCH_ROWS = Tuning().batch_rows_max


@pytest.mark.parametrize(
    ("batch_rows", "limits"), [(4, (1, 4)), (255, (1, 255)), (512, (2, 256)), (2_048, (2, 1_024))]
)
def test_parts_follow_the_batch_size(batch_rows: int, limits: tuple[int, int]) -> None:
    assert exchange_message_limits(Tuning(batch_rows_max=batch_rows)) == limits


@pytest.mark.slow
@pytest.mark.parametrize("is_pushed", [True, False], ids=["given", "fetched"])
def test_a_bootstrap_goes_in_half_batches_with_twice_the_requests(is_pushed: bool) -> None:
    full, empty = ExchangePeer(1), ExchangePeer(2)
    full.put_many(f"k{number}" for number in range(LAN_REQUESTS * BATCH_ROWS + 200))
    sent: list[messages.Message] = []
    wire = Wire(full, empty, before_delivery=sent.append)
    exchange = full.open(empty) if is_pushed else empty.open(full)
    assert wire.run(exchange) is ExchangePhase.COMPLETE
    assert_converged(full, empty)
    carrying = [message for message in sent if isinstance(message, messages.Give | messages.Fetched)]
    assert max(len(message.entries) for message in carrying) == BATCH_ROWS // 2
    if is_pushed:
        unanswered = accumulate(
            isinstance(each, messages.Give) - isinstance(each, messages.Given) for each in sent
        )
        assert LAN_REQUESTS < max(unanswered) <= 2 * LAN_REQUESTS
    else:
        streams = [each for each in sent if isinstance(each, messages.Fetch) and not each.after]
        assert len(streams) == 2 * LAN_REQUESTS


def test_other_exchanges_keep_their_number_of_requests() -> None:
    link, missing_count = PeerLink(), LAN_REQUESTS * BATCH_ROWS
    assert (
        RequestWindow(Tuning(), link, round_trip_ms=1, missing_count=missing_count).requests_max
        == LAN_REQUESTS
    )
