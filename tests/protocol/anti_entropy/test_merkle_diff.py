"""A large repair compares at the tree's leaves, and lists them where much differs, if the link allows it."""

from collections.abc import Iterable
from random import Random

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import stamp_at
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.protocol.anti_entropy.hash_ranges import HashRange, unpack_rows
from kvgossip.protocol.anti_entropy.request_window import UNLIMITED
from kvgossip.wire import messages
from tests.protocol.anti_entropy.test_initiator import decoded
from tests.protocol.stores import ExchangePeer, Wire, assert_converged, exchange_once, kv, with_tuning

ROWS_LISTED_MAX = 2


def write(side: ExchangePeer, numbers: Iterable[int], *, ms: int, body: bytes) -> None:
    counters = enumerate(numbers, start=side.clock.max_counter(side.replica) + 1)
    side.commit_entries(
        {kv(f"k{n}"): LwwRegister(Dot(side.replica, c), stamp_at(ms), Value(body)) for c, n in counters}
    )


def pair(row_count: int, differing_count: int, *, body: bytes = b"new") -> tuple[ExchangePeer, ExchangePeer]:
    """Return two stores with a leaf per four rows, on each of which some keys were overwritten or added."""
    tuning = with_tuning(rows_listed_max=ROWS_LISTED_MAX)
    a = ExchangePeer(1, tuning=tuning)
    a.store.tree.expect(1 << 20)
    for start in range(0, row_count, 1_024):
        write(a, range(start, start + 1_024), ms=1, body=b"old")
    b = ExchangePeer(2, store=a.store.copy(), tuning=tuning)
    b.clock = a.clock
    numbers = Random(1).sample(range(row_count * 9 // 8), differing_count)
    write(a, numbers[::2], ms=2, body=body)
    write(b, numbers[1::2], ms=2, body=body)
    return a, b


def repair(a: ExchangePeer, b: ExchangePeer) -> Wire:
    wire = exchange_once(a, b)
    assert_converged(a, b)
    assert a.clock == b.clock
    return wire


def compares(wire: Wire) -> list[messages.Compare]:
    return [message for message in decoded(wire) if isinstance(message, messages.Compare)]


def longest_listing(wire: Wire) -> int:
    listings = [listed for compare in compares(wire) for listed in compare.rows]
    return max(len(unpack_rows(HashRange(each.prefix, each.bits), each.rows)) for each in listings)


def fan_outs(wire: Wire) -> set[int]:
    return {len(parent.fingerprints) // 4 for compare in compares(wire) for parent in compare.children}


def test_dense_differences_are_listed_without_descending_and_each_entry_is_sent_once() -> None:
    wire = repair(*pair(1_024, 400))
    assert fan_outs(wire) == set()
    assert longest_listing(wire) > ROWS_LISTED_MAX
    assert sum(len(getattr(message, "entries", ())) for message in decoded(wire)) == 400


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("entry_bytes", "peer_row_count", "is_listed"),
    [(100, 1_024, True), (60_000, 1_024, False), (100, 10_000, False)],
)
def test_long_listings_are_limited_to_the_entries_that_fit_in_a_response(
    entry_bytes: int, peer_row_count: int, is_listed: bool
) -> None:
    a, b = pair(1_024, 0)
    queue = a.open(b)._repair_queue
    queue.supports_leaf_ranges, queue.is_dense, queue.row_count = True, True, peer_row_count
    queue.compare([HashRange(prefix, 8) for prefix in range(256)])
    entry = messages.InlineEntry(kv("k"), bytes(entry_bytes))
    queue.record_received(messages.Fetched(1, 1, (entry,), (), 1, 0, b""))
    request = queue.next_request(2, is_comparing=False, message_bytes_max=8_000, may_push=True, may_pull=True)
    assert request is not None
    compare, listed_keys = request
    assert isinstance(compare, messages.Compare)
    assert (compare.children == ()) == is_listed
    assert 0 < len(listed_keys) <= 100


def test_sparse_differences_are_compared_at_the_leaves() -> None:
    wire = repair(*pair(3_072, 250))
    assert {len(parent.fingerprints) // 4 for parent in compares(wire)[0].children} == {4}
    assert longest_listing(wire) <= ROWS_LISTED_MAX


@pytest.mark.parametrize(("row_count", "differing_count"), [(1_024, 400), (3_072, 250)])
def test_other_links_get_only_the_standard_descriptions(row_count: int, differing_count: int) -> None:
    a, b = pair(row_count, differing_count)
    a.link = UNLIMITED
    wire = repair(a, b)
    assert fan_outs(wire) == {16}
    assert longest_listing(wire) <= ROWS_LISTED_MAX
