"""Describes hash ranges of the local Merkle tree to a peer, and compares them with the peer's descriptions.

Both sides of an exchange use this module. Fingerprints and digests are salted per exchange and truncated to
32 bits. A false match hides a difference only until the next exchange, which uses another salt. Only equal
128-bit roots prove that two nodes are in sync.

The tree levels are at 0, 8, 12, 16, … bits. A fan-out of 16 finds a difference in fewer messages than a
fan-out of 4, for about the same number of bytes (measured by ``python -m bench exchange``). A large repair
within a zone adds a level at the tree's leaves, whose fingerprints are in memory (``RangeView.describe``).

A listed row includes the milliseconds of its timestamp, so that only the newer of two versions is
transferred. This time decides only what is sent, never the result of a merge. A dot would not do, because the
dots of different writers are not ordered.
"""

import struct
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from xxhash import xxh3_64_digest, xxh3_64_intdigest

from kvgossip.errors import RemoteError
from kvgossip.model.causality.hlc import LOGICAL_BITS
from kvgossip.store.interface import HashRow, Store, TreePosition
from kvgossip.wire.messages import RangeChildren, RangeRows

FIRST_LEVEL_BITS = 8
BITS_PER_LEVEL = 4
HASH_BITS = 64
SINGLE_HASH_BITS = HASH_BITS
"""A range with a prefix this long is a single hash. It has no children, so it is always listed."""
FINGERPRINT_BYTES = 4
DIGEST_BITS = 32
COLLIDING_ROWS_MAX = 4_096
"""The most keys that are listed for a single hash."""
_REDUCED_FAN_OUTS = {4: 2, 8: 3}
"""The numbers of children, and the bits that they add, with which a description can stop at the leaves."""

_SCANNED_ROWS_PER_LOOKUP = 8
_RANGE = struct.Struct(">QB")
_MS_BITS = 48
_MS_MASK = (1 << _MS_BITS) - 1
_DIGEST_MASK = (1 << DIGEST_BITS) - 1
_HASH_SHIFT = DIGEST_BITS + _MS_BITS
_DIGEST_AND_MS_BYTES = _HASH_SHIFT // 8

BREAK_EVEN_ROW_COUNT = FINGERPRINT_BYTES * (1 << BITS_PER_LEVEL) // (_DIGEST_AND_MS_BYTES + 7)
"""Listing up to this many rows takes no more bytes than the fingerprints of a range's children.

The 7 is the most bytes that the key hash of a listed row takes below the root (see ``_row_bytes``).
"""

ListedRow = int
"""A row as one integer, so that sets can compare many at once: key hash, salted digest and timestamp."""
type RowListing = dict[int, dict[int, int]]
"""Maps key hash to salted digest to the row's HLC timestamp in milliseconds (0 if it has none).

The inner dictionary has more than one item only if several keys share a hash.
"""


class HashRange(NamedTuple):
    prefix: int
    bits: int

    @property
    def first(self) -> int:
        return self.prefix << (HASH_BITS - self.bits)

    @property
    def last(self) -> int:
        return ((self.prefix + 1) << (HASH_BITS - self.bits)) - 1

    @property
    def child_bits(self) -> int:
        """The prefix length of the next level down, at most 64."""
        return FIRST_LEVEL_BITS if self.bits == 0 else min(self.bits + BITS_PER_LEVEL, HASH_BITS)


FULL_RANGE = HashRange(0, 0)


# -- describing and comparing


class RangeDescriptions(NamedTuple):
    """Range descriptions for one message: by child fingerprints (``children``) or by listing (``rows``).

    ``listed[i]`` has the local rows behind ``rows[i]``, with the keys that a listing omits. It is not sent.
    """

    children: tuple[RangeChildren, ...]
    rows: tuple[RangeRows, ...]
    listed: list[list[HashRow]]


class RangeComparison(NamedTuple):
    """The remote and local listings of one range, without the hashes at which they are equal."""

    range: HashRange
    remote: RowListing
    local: RowListing
    unmatched_rows: list[HashRow]
    """The local rows that the peer did not list."""
    listed_hashes: list[int]
    """All hashes that the peer listed."""
    is_too_large: bool
    """True if the local range exceeds the listing limit, so that it may have rows that were not read."""


class RangeView:
    """Describes ranges of the store under the salt of one exchange.

    ``rows_listed_max`` is the *listing limit*: a range with more rows is described by its children. The
    ranges of a message are read with one iterator, and no entry is loaded, because the hash index has the
    timestamps.
    """

    def __init__(self, store: Store, salt: int, *, rows_listed_max: int) -> None:
        self._store = store
        self._salt = salt
        self._rows_listed_max = rows_listed_max
        [self.empty_fingerprint] = self._salted([(0, 0)])

    def row_count(self, hash_range: HashRange) -> int:
        return self._store.tree.fingerprint(hash_range.prefix, hash_range.bits).row_count

    def children(self, hash_range: HashRange) -> bytes:
        """The packed fingerprints of the children of a range, 4 bytes each."""
        return b"".join(self._salted(self._store.tree.children(*hash_range, hash_range.child_bits)))

    def describe(self, ranges: Sequence[HashRange], *, is_large: bool = False) -> RangeDescriptions:
        """Describe each range by the fingerprints of its children or by a listing of its rows.

        With ``is_large``, a range has fewer children if they are then tree leaves, so that no rows are read.
        That saves CPU time rather than bytes, and needs ``PeerLink.uses_leaf_ranges``.
        """
        listed_max = self._rows_listed_max
        tree = self._store.tree
        # A range that is smaller than a leaf has no stored count, and must be read to be counted.
        rows_by_range = self._read([r for r in ranges if not tree.is_at_or_above_leaves(*r)], listed_max)
        row_counts = {
            r: len(rows_by_range[r]) if r in rows_by_range else self.row_count(r)
            for r in ranges
            if r.bits < SINGLE_HASH_BITS
        }
        # A listing resolves a range in this round trip. If any range exceeds the limit, another round trip is
        # needed anyway, so the others are listed only if that takes no more bytes than fingerprints.
        if not is_large and max(row_counts.values(), default=0) > listed_max:
            listed_max = min(listed_max, BREAK_EVEN_ROW_COUNT)
        to_list = [r for r in ranges if row_counts.get(r, 0) <= listed_max]
        to_split = [r for r in ranges if row_counts.get(r, 0) > listed_max]

        rows_by_range |= self._read([r for r in to_list if r not in rows_by_range], listed_max)
        rows = tuple(RangeRows(*r, pack_rows(r, self._listed(rows_by_range[r]))) for r in to_list)
        found = tree.children_of_each([(*r, self._child_bits(r, stops_at_leaves=is_large)) for r in to_split])
        children = tuple(
            RangeChildren(*r, b"".join(self._salted(each))) for r, each in zip(to_split, found, strict=True)
        )
        return RangeDescriptions(children, rows, [rows_by_range[r] for r in to_list])

    def differing_children(self, described: Sequence[RangeChildren]) -> list[tuple[HashRange, bool]]:
        """Return each child that differs from the peer's, and whether it is empty on the peer.

        Raises ``RemoteError`` if a range is invalid, or its number of fingerprints is wrong.
        """
        parents = [(each.prefix, each.bits, _checked_child_bits(each)) for each in described]
        differing = []
        for each, local in zip(described, self._store.tree.children_of_each(parents), strict=True):
            step = len(local).bit_length() - 1
            remote = struct.unpack(f"{FINGERPRINT_BYTES}s" * len(local), each.fingerprints)
            differing += [
                (HashRange(each.prefix << step | index, each.bits + step), theirs == self.empty_fingerprint)
                for index, ours in enumerate(self._salted(local))
                if ours != (theirs := remote[index])
            ]
        return differing

    def compare_listings(
        self, described: Sequence[RangeRows], *, read_all_listed: bool = False
    ) -> list[RangeComparison]:
        """Pair each of the peer's row listings with the local rows. Raises ``RemoteError``.

        If a local range is too large to list, only its first rows are read. That is enough for the responder,
        which splits such a range further. The initiator repairs the range at once, so it passes
        ``read_all_listed`` to also read the local rows at every hash that the peer listed.
        """
        ranges = [checked_range(listed.prefix, listed.bits) for listed in described]
        listings = [unpack_rows(r, listed.rows) for r, listed in zip(ranges, described, strict=True)]
        listed_max = self._rows_listed_max
        rows_by_range = self._read(ranges, listed_max)
        comparisons = []
        for hash_range, listing in zip(ranges, listings, strict=True):
            rows, hashes = rows_by_range[hash_range], [row >> _HASH_SHIFT for row in listing]
            is_too_large = len(rows) > listed_max
            if read_all_listed and is_too_large:
                rows = self._read_remaining_listed(rows, dict.fromkeys(hashes))
            local, remote = self._listed(rows), set(listing)
            differing = {row >> _HASH_SHIFT for row in remote.symmetric_difference(local)}
            unmatched = [row for row, listed in zip(rows, local, strict=True) if listed not in remote]
            by_hash = _by_hash(listing, differing), _by_hash(local, differing)
            comparisons.append(RangeComparison(hash_range, *by_hash, unmatched, hashes, is_too_large))
        return comparisons

    def _child_bits(self, hash_range: HashRange, *, stops_at_leaves: bool) -> int:
        _, leaf_bits = self._store.tree.leaf_at(hash_range.last)  # the last leaf is the last to be split
        is_in_reach = leaf_bits - hash_range.bits in _REDUCED_FAN_OUTS.values()
        return leaf_bits if stops_at_leaves and is_in_reach else hash_range.child_bits

    def _read_remaining_listed(self, rows: list[HashRow], hashes: Iterable[int]) -> list[HashRow]:
        """Extend the first ``rows`` of a range with the rows at any later hashes that the peer listed."""
        # The first read may have stopped among the rows that share its last hash, so that hash is reread.
        end = rows[-1].hash
        remaining = [(key_hash, key_hash) for key_hash in hashes if key_hash >= end]
        rest = self._store.scan_ranges(remaining, rows_max=COLLIDING_ROWS_MAX)
        return [row for row in rows if row.hash < end] + [row for same_hash in rest for row in same_hash]

    def _read(self, ranges: Iterable[HashRange], listed_max: int) -> dict[HashRange, list[HashRow]]:
        """Read each range, stopping one row past ``listed_max`` so that callers can detect overflow."""
        found: dict[HashRange, list[HashRow]] = {}
        divisible = []
        for hash_range in ranges:
            if hash_range.bits < SINGLE_HASH_BITS:
                divisible.append(hash_range)
            else:
                found[hash_range] = self._store.scan_hashes(
                    hash_range.first, hash_range.last, rows_max=COLLIDING_ROWS_MAX
                )
        bounds = [(hash_range.first, hash_range.last) for hash_range in divisible]
        rows = self._store.scan_ranges(bounds, rows_max=listed_max + 1)
        return found | dict(zip(divisible, rows, strict=True))

    def _listed(self, rows: Iterable[HashRow]) -> list[ListedRow]:
        salt, unused_bits = self._salt, 64 - DIGEST_BITS
        return [
            key_hash << _HASH_SHIFT
            | (xxh3_64_intdigest(digest.to_bytes(16), salt) >> unused_bits) << _MS_BITS
            | timestamp >> LOGICAL_BITS
            for key_hash, _, digest, timestamp in rows
        ]

    def _salted(self, fingerprints: Iterable[tuple[int, int]]) -> list[bytes]:
        """Hash each 128-bit sum together with its 64-bit row count."""
        salt = self._salt
        return [
            xxh3_64_digest((total << 64 | row_count).to_bytes(24), salt)[:FINGERPRINT_BYTES]
            for total, row_count in fingerprints
        ]


def _by_hash(rows: list[ListedRow], hashes: set[int]) -> RowListing:
    """Group the rows that are at one of ``hashes``."""
    listing: RowListing = {}
    for row in rows:
        if (key_hash := row >> _HASH_SHIFT) in hashes:
            listing.setdefault(key_hash, {})[row >> _MS_BITS & _DIGEST_MASK] = row & _MS_MASK
    return listing


def is_newer(rows: dict[int, int], other_rows: dict[int, int]) -> bool:
    """Return True if each side lists one row at a hash, and ``rows`` has the later timestamp.

    Each argument is one node's inner dictionary of a ``RowListing``: digest to timestamp, at that hash.

    The newer row supersedes the other only if both have the same key. A listing contains no keys, so the node
    that receives the newer row must check for a hash collision.

    A timestamp of 0 means that the merge needs both entries, as for a counter, so neither row is newer.
    """
    if len(rows) != 1 or len(other_rows) != 1:
        return False
    [row_ms], [other_ms] = rows.values(), other_rows.values()
    return row_ms > other_ms > 0


def colliding_hashes(store: Store, positions: Sequence[TreePosition]) -> list[int]:
    """Return the hashes in ``positions`` at which the store also has another key."""
    keys = dict(positions)
    if not keys:
        return []
    first, last, rows_max = min(keys), max(keys), _SCANNED_ROWS_PER_LOOKUP * len(keys)
    # In a dense repair the hashes lie so close together that one scan is cheaper than a seek for each.
    is_dense = 2 * (last - first) * store.tree.root.row_count >> HASH_BITS < rows_max
    found = store.scan_positions(first, last, rows_max=rows_max, after=None) if is_dense else None
    if found is None or len(found) == rows_max:  # two rows per hash are enough to find another key
        found = [row[:2] for rows in store.scan_ranges([(h, h) for h in keys], rows_max=2) for row in rows]
    return list({key_hash: None for key_hash, key in found if keys.get(key_hash, key) != key})


# -- encoding


def checked_range(prefix: int, bits: int) -> HashRange:
    """Validate a range received from a peer. Raises ``RemoteError`` if it is not a node of the tree."""
    is_level = bits == 0 or FIRST_LEVEL_BITS <= bits <= HASH_BITS
    if not is_level or prefix >> bits != 0:  # the prefix must fit in ``bits`` bits
        raise RemoteError(f"not a range of the tree: prefix {prefix} of {bits} bits")
    return HashRange(prefix, bits)


def _checked_child_bits(described: RangeChildren) -> int:
    """Return the level of the children, which their number implies. Raises ``RemoteError``."""
    bits, count = described.bits, len(described.fingerprints) // FINGERPRINT_BYTES
    step = checked_range(described.prefix, bits).child_bits - bits
    if bits > 0:
        step = min(step, _REDUCED_FAN_OUTS.get(count, step))
    if step == 0 or len(described.fingerprints) != FINGERPRINT_BYTES << step:
        raise RemoteError(f"a range of {bits} bits does not have {count} children")
    return bits + step


def pack_ranges(ranges: list[HashRange]) -> bytes:
    return b"".join(_RANGE.pack(*hash_range) for hash_range in ranges)


def unpack_ranges(packed: bytes) -> list[HashRange]:
    """Decode a list of ranges. Raises ``RemoteError`` if one is invalid."""
    return [checked_range(prefix, bits) for prefix, bits in _RANGE.iter_unpack(packed)]


def pack_bounds(pairs: list[tuple[int, int]]) -> bytes:
    """Encode inclusive ``(first, last)`` hash bounds for a ``Fetch``."""
    return pack_hashes(bound for pair in pairs for bound in pair)


def unpack_bounds(packed: bytes) -> list[tuple[int, int]]:
    hashes = unpack_hashes(packed)
    return list(zip(hashes[::2], hashes[1::2], strict=True))


def pack_hashes(hashes: Iterable[int]) -> bytes:
    return b"".join(key_hash.to_bytes(8, "big") for key_hash in hashes)


def unpack_hashes(packed: bytes) -> list[int]:
    return [int.from_bytes(packed[offset : offset + 8], "big") for offset in range(0, len(packed), 8)]


def pack_rows(hash_range: HashRange, rows: Iterable[ListedRow]) -> bytes:
    """Encode the rows of a range.

    Each row is one big-endian integer: the key hash's offset within the range, then 32 bits of digest, then
    48 bits of timestamp.
    """
    length, base = _row_bytes(hash_range), hash_range.first << _HASH_SHIFT
    return b"".join([(row - base).to_bytes(length) for row in rows])


def unpack_rows(hash_range: HashRange, packed: bytes) -> list[ListedRow]:
    """Decode a peer's row listing. Raises ``RemoteError`` if it is malformed."""
    length, base, from_bytes = _row_bytes(hash_range), hash_range.first << _HASH_SHIFT, int.from_bytes
    if len(packed) % length:
        raise RemoteError(f"a list of {len(packed)} bytes is not a list of rows of {length} bytes")
    rows = [base + from_bytes(packed[offset : offset + length]) for offset in range(0, len(packed), length)]
    if rows and max(rows) >> _HASH_SHIFT > hash_range.last:
        raise RemoteError("a listed row lies outside its range")
    return rows


def _row_bytes(hash_range: HashRange) -> int:
    """Return the encoded size of a listed row. The hash bytes implied by the range are omitted."""
    return (HASH_BITS - hash_range.bits + 7) // 8 + _DIGEST_AND_MS_BYTES
