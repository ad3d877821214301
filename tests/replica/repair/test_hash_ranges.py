"""Hash ranges, and their descriptions by fingerprints and row listings."""

from itertools import pairwise

import pytest
from msgspec import structs

from kvgossip.errors import RemoteError
from kvgossip.replica.repair.hash_ranges import (
    BREAK_EVEN_ROW_COUNT,
    COLLIDING_ROWS_MAX,
    FIRST_LEVEL_BITS,
    FULL_RANGE,
    HASH_BITS,
    HashRange,
    RangeView,
    checked_range,
    colliding_hashes,
    pack_ranges,
    unpack_ranges,
    unpack_rows,
)
from kvgossip.store.interface import HASH_MAX
from kvgossip.wire.messages import InlineEntry, RangeChildren
from tests.replica.manual_replica import kv
from tests.replica.stores import ExchangePeer, true_hash


def view(side: ExchangePeer, *, salt: int = 7, rows_listed_max: int = 16) -> RangeView:
    return RangeView(side.store, salt, rows_listed_max=rows_listed_max)


def root_of(side: ExchangePeer) -> list[RangeChildren]:
    return [RangeChildren(*FULL_RANGE, view(side).children(FULL_RANGE))]


def filled(count: int) -> ExchangePeer:
    side = ExchangePeer(1)
    side.put_many(f"k{i}" for i in range(count))
    return side


def test_the_levels_are_at_0_8_12_and_so_on_to_64_bits() -> None:
    levels = [FULL_RANGE]
    while levels[-1].bits < HASH_BITS:
        levels.append(HashRange(0, levels[-1].child_bits))
    assert [r.bits for r in levels] == [0, FIRST_LEVEL_BITS, *range(12, 65, 4)]


@pytest.mark.parametrize(
    "r", [FULL_RANGE, HashRange(0xAB, 8), HashRange(0xABC, 12), HashRange(HASH_MAX >> 4, 60)]
)
def test_children_partition_their_range(r: HashRange) -> None:
    unlike_any = bytes(4 << r.child_bits - r.bits)
    children = [
        child for child, _ in view(ExchangePeer(1)).differing_children([RangeChildren(*r, unlike_any)])
    ]
    assert children[0].first == r.first
    assert children[-1].last == r.last
    assert all(a.last + 1 == b.first for a, b in pairwise(children))
    assert {child.bits for child in children} == {r.child_bits}


def test_ranges_are_packed_and_unpacked() -> None:
    ranges = [FULL_RANGE, HashRange(255, 8), HashRange(HASH_MAX, 64)]
    assert unpack_ranges(pack_ranges(ranges)) == ranges


@pytest.mark.parametrize(
    ("prefix", "bits"), [(0, 4), (0, 7), (0, 65), (0, 68), (0, 255), (1, 0), (256, 8), (1 << 63, 60)]
)
def test_invalid_range_is_rejected(prefix: int, bits: int) -> None:
    with pytest.raises(RemoteError, match="not a range"):
        checked_range(prefix, bits)


def test_a_small_range_is_listed_and_a_large_one_is_split() -> None:
    side = filled(300)
    [by_children], listed, _ = view(side).describe([FULL_RANGE])
    assert listed == ()
    assert len(by_children.fingerprints) == 4 * 256
    split, [by_rows], _ = view(side, rows_listed_max=300).describe([FULL_RANGE])
    assert split == ()
    assert len(by_rows.rows) == 18 * 300
    assert len(unpack_rows(FULL_RANGE, by_rows.rows)) == 300


def test_where_a_further_round_follows_anyway_only_the_smallest_ranges_are_listed() -> None:
    side = ExchangePeer(1, hash_key=lambda key: (key[1] - ord("a") << 56) + (true_hash(key) >> 8))
    side.put_many(
        [*(f"a{i}" for i in range(17)), *(f"b{i}" for i in range(16)), *(f"c{i}" for i in range(3))]
    )
    large, middle, small = HashRange(0, 8), HashRange(1, 8), HashRange(2, 8)

    def listed(*ranges: HashRange) -> list[int]:
        return [row.prefix for row in view(side).describe(ranges).rows]

    assert listed(middle, small) == [1, 2]
    assert listed(large, middle, small) == [2]
    assert BREAK_EVEN_ROW_COUNT == 3


def test_keys_that_share_a_hash_are_listed_however_many() -> None:
    side = ExchangePeer(1, hash_key=lambda key: 5)
    side.put_many(f"k{i}" for i in range(40))
    _, [described], _ = view(side).describe([HashRange(5, 64)])
    assert len(described.rows) == 10 * 40
    assert COLLIDING_ROWS_MAX > 40


def test_fingerprints_do_not_depend_on_insertion_order() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    a.put_many(f"k{i}" for i in range(500))
    for key, data in reversed(a.rows().items()):
        b.merge((InlineEntry(key, data),), ())
    assert view(a).children(FULL_RANGE) == view(b).children(FULL_RANGE)
    assert view(a).differing_children(root_of(b)) == []


def test_differing_children_are_reported_with_whether_they_are_empty_on_the_peer() -> None:
    a, b = filled(300), filled(300)
    [row] = a.store.scan_hashes(0, HASH_MAX, rows_max=1)
    a.put(row.key[1:].decode(), b"new")
    [(child, is_empty)] = view(a).differing_children(root_of(b))
    assert child.first <= row.hash <= child.last
    assert not is_empty
    assert all(empty for _, empty in view(a).differing_children(root_of(ExchangePeer(9))))


def test_another_salt_gives_other_fingerprints_so_a_false_match_does_not_last() -> None:
    side = filled(50)
    assert view(side, salt=1).children(FULL_RANGE) != view(side, salt=2).children(FULL_RANGE)
    first, second = (view(side, salt=salt, rows_listed_max=50).describe([FULL_RANGE]) for salt in (1, 2))
    assert first.rows != second.rows
    assert view(side, salt=1).empty_fingerprint != view(side, salt=2).empty_fingerprint


@pytest.mark.parametrize(
    ("gap", "between_count"), [(100, 0), (100, 40), (1 << 62, 200)], ids=["close", "crowded", "far apart"]
)
def test_collisions_are_found_however_the_hashes_are_spread(gap: int, between_count: int) -> None:
    hashes = {kv("a"): 0, kv("b"): gap, kv("other"): gap}
    side = ExchangePeer(1, hash_key=lambda key: hashes.get(key, 1))
    side.put_many(["a", "b", "other", *(f"k{i}" for i in range(between_count))])
    assert colliding_hashes(side.store, [(gap, kv("b")), (0, kv("a"))]) == [gap]


def test_row_outside_its_range_is_rejected() -> None:
    with pytest.raises(RemoteError, match="outside"):
        unpack_rows(HashRange(1, 12), b"\xff" * 17)


@pytest.mark.parametrize("bits", [0, 8, 12, 15, 16, 60, 63, 64])
def test_row_listing_round_trips(bits: int) -> None:
    side = ExchangePeer(1, hash_key=lambda key: true_hash(key) >> bits)
    side.put_many(f"k{i}" for i in range(5))
    r, viewed = HashRange(0, bits), view(side)
    _, [described], _ = viewed.describe([r])
    assert len(unpack_rows(r, described.rows)) == 5
    [itself] = viewed.compare_listings([described])
    assert (itself.local, itself.remote, itself.unmatched_rows) == ({}, {}, [])
    [other] = viewed.compare_listings([structs.replace(described, rows=b"")])
    assert len(other.unmatched_rows) == 5
    [empty] = view(ExchangePeer(2)).compare_listings([described])
    assert empty.remote == other.local


def test_truncated_row_listing_is_rejected() -> None:
    with pytest.raises(RemoteError, match="rows of 16 bytes"):
        unpack_rows(HashRange(1, 16), bytes(33))


def test_single_hash_that_is_described_by_a_fingerprint_is_rejected() -> None:
    """It would be its own child, so the descent would never end."""
    with pytest.raises(RemoteError, match="children"):
        view(filled(1)).differing_children([RangeChildren(5, HASH_BITS, bytes(4))])


def test_large_repair_lists_every_range_that_it_can_so_as_to_read_its_rows_only_once() -> None:
    side = ExchangePeer(1, hash_key=lambda key: key[1] << 56 | true_hash(key) >> 8)
    side.put_many([*(f"a{i}" for i in range(16)), *(f"b{i}" for i in range(17))])
    ranges = [HashRange(ord("a"), 8), HashRange(ord("b"), 8)]
    assert [len(rows) for rows in view(side).describe(ranges, is_large=True).listed] == [16]
