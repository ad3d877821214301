"""A large repair compares at the tree's leaves, if the link allows it."""

from dataclasses import replace
from random import Random

import pytest

from kvgossip.replica.repair.hash_ranges import HashRange, pack_rows, unpack_rows
from kvgossip.replica.repair.initiator import ExchangePhase
from kvgossip.wire import messages
from tests.replica.manual_replica import kv, with_tuning
from tests.replica.stores import ExchangePeer, Wire, compares, decoded, repair, true_hash, write_numbered

ROWS_LISTED_MAX = 2


def pair(row_count: int, differing_count: int, *, body: bytes = b"new") -> tuple[ExchangePeer, ExchangePeer]:
    """Return two stores with a leaf per four rows, on each of which some keys were overwritten or added."""
    tuning = with_tuning(rows_listed_max=ROWS_LISTED_MAX)
    a = ExchangePeer(1, tuning=tuning)
    a.store.tree.expect(1 << 20)
    for start in range(0, row_count, 1_024):
        write_numbered(a, range(start, start + 1_024), ms=1, body=b"old")
    b = ExchangePeer(2, store=a.store.copy(), tuning=tuning)
    b.clock = a.clock
    numbers = Random(1).sample(range(row_count * 9 // 8), differing_count)
    write_numbered(a, numbers[::2], ms=2, body=body)
    write_numbered(b, numbers[1::2], ms=2, body=body)
    return a, b


def longest_listing(wire: Wire) -> int:
    listings = [listed for compare in compares(wire) for listed in compare.rows]
    return max(len(unpack_rows(HashRange(each.prefix, each.bits), each.rows)) for each in listings)


def fan_outs(wire: Wire) -> set[int]:
    return {len(parent.fingerprints) // 4 for compare in compares(wire) for parent in compare.children}


def test_each_entry_is_sent_once_if_much_differs() -> None:
    wire = repair(*pair(1_024, 400))
    assert sum(len(getattr(message, "entries", ())) for message in decoded(wire)) == 400


def test_sparse_differences_are_compared_at_the_leaves() -> None:
    wire = repair(*pair(3_072, 250))
    assert {len(parent.fingerprints) // 4 for parent in compares(wire)[0].children} == {4}
    assert longest_listing(wire) <= ROWS_LISTED_MAX


@pytest.mark.parametrize(("row_count", "differing_count"), [(1_024, 400), (3_072, 250)])
def test_other_links_get_only_the_standard_descriptions(row_count: int, differing_count: int) -> None:
    a, b = pair(row_count, differing_count)
    a.link = replace(a.link, uses_leaf_ranges=False)
    wire = repair(a, b)
    assert fan_outs(wire) == {16}
    assert longest_listing(wire) <= ROWS_LISTED_MAX


def test_small_repair_is_not_compared_at_the_leaves() -> None:
    """That would take more bytes, and save little CPU time."""
    wire = repair(*pair(3_072, 20))
    assert fan_outs(wire) == {16}


def test_listing_that_repeats_a_row_with_an_earlier_timestamp_does_not_break_the_session() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    write_numbered(a, [0], ms=5, body=b"a")
    write_numbered(b, [0], ms=5, body=b"b")
    exchange, wire = a.open(b, salt=7), Wire(a, b)
    wire.step()
    wire.step()
    [(_, compare)] = a.outbox.take()
    assert isinstance(compare, messages.Compare)
    hash_range = HashRange(true_hash(kv("k0")) >> 56, 8)
    [row] = unpack_rows(hash_range, compare.rows[0].rows)
    listing = messages.RangeRows(*hash_range, pack_rows(hash_range, [row, row - 1]))
    exchange.handle_response(messages.Compared(1, compare.sequence, (), (listing,), (), (), b"", b""), 0)
    assert wire.run(exchange) is ExchangePhase.COMPLETE
