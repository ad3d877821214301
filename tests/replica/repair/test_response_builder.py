"""A response stays within its limits, and leaves the rest to further requests."""

import pytest

from kvgossip.replica.repair.response_builder import OFFERS_MAX
from kvgossip.wire.messages import Compared, Fetched
from tests.replica.manual_replica import with_tuning
from tests.replica.stores import ExchangePeer, assert_converged, clustered_hash, exchange_once, synced_pair


@pytest.mark.parametrize("row_count", [0, 1], ids=["streamed", "compared"])
def test_response_offers_only_a_few_large_entries(row_count: int) -> None:
    """The initiator fetches them all at once, and rejects those that exceed its memory limit."""
    a, b = synced_pair(row_count, tuning=with_tuning(inline_bytes_max=100), hash_key=clustered_hash)
    b.put_many((f"large{i}" for i in range(3 * OFFERS_MAX)), bytes(200))
    wire = exchange_once(a, b)
    assert_converged(a, b)
    responses: list[Compared | Fetched] = [*wire.sent(Compared), *wire.sent(Fetched)]
    assert max(len(response.offers) for response in responses) == OFFERS_MAX


def test_comparison_sends_at_most_a_batch_of_entries() -> None:
    a, b = synced_pair(40, tuning=with_tuning(batch_rows_max=8))
    b.put_many((f"k{i}" for i in range(40)), b"new")
    a.put("k0")
    wire = exchange_once(a, b)
    assert_converged(a, b)
    assert 8 <= max(len(compared.entries) for compared in wire.sent(Compared)) <= 10


def test_range_with_more_rows_than_a_listing_is_repaired_in_full() -> None:
    """The responder reads only its first rows, so it must not settle the range with them."""
    a, b = ExchangePeer(1, hash_key=clustered_hash), ExchangePeer(2, hash_key=clustered_hash)
    a.put("x")
    b.put_many(f"k{i}" for i in range(3 * b.tuning.rows_listed_max))
    exchange_once(a, b)
    assert_converged(a, b)
