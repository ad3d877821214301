"""Ranges of key hashes, and how two nodes describe theirs to each other.

A range is all hashes with given first bits. It is described in one of two ways: by the fingerprints of its
children, or by its rows, where that costs no more or saves a round. Fingerprints and digests are truncated to
32 bits and blinded by the salt of the exchange. A false match hides a difference for one period, because the
next exchange has another salt. Only equal roots, of 128 bits, end the search for good.

The levels are at 0, 8, 12, 16, … bits: with a fan-out of 16 a difference is found in fewer messages than with
one of 4, for about the same bytes (``docs/adr/0005``; figures by ``python -m bench exchange``).
"""

import struct
from collections.abc import Iterable
from typing import NamedTuple

from kvgossip.errors import RemoteError

FIRST_LEVEL_BITS = 8
BITS_PER_LEVEL = 4
HASH_BITS = 64
FINGERPRINT_BYTES = 4
DIGEST_BITS = 32

_RANGE = struct.Struct(">QB")
_MS_BITS = 48
_DIGEST_AND_MS_BYTES = (DIGEST_BITS + _MS_BITS) // 8

BREAK_EVEN_ROW_COUNT = FINGERPRINT_BYTES * (1 << BITS_PER_LEVEL) // (_DIGEST_AND_MS_BYTES + 7)

RowListing = dict[int, dict[int, int]]
"""Listed rows: at each hash the salted digests, each with the milliseconds of its stamp (0: it has none)."""


class HashRange(NamedTuple):
    """Hashes whose first ``bits`` bits are ``prefix``."""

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
        """The next level below; 64 is the last."""
        return FIRST_LEVEL_BITS if self.bits == 0 else min(self.bits + BITS_PER_LEVEL, HASH_BITS)

    @property
    def child_count(self) -> int:
        return 1 << (self.child_bits - self.bits)

    def child(self, index: int) -> "HashRange":
        return HashRange((self.prefix << (self.child_bits - self.bits)) + index, self.child_bits)


FULL_RANGE = HashRange(0, 0)


def pack_ranges(ranges: list[HashRange]) -> bytes:
    return b"".join(_RANGE.pack(*hash_range) for hash_range in ranges)


def unpack_ranges(packed: bytes) -> list[HashRange]:
    """Raises ``RemoteError``."""
    return [checked_range(prefix, bits) for prefix, bits in _RANGE.iter_unpack(packed)]


def pack_bounds(pairs: list[tuple[int, int]]) -> bytes:
    """Bounds of hashes, as a ``Fetch`` names them."""
    return pack_hashes(bound for pair in pairs for bound in pair)


def unpack_bounds(packed: bytes) -> list[tuple[int, int]]:
    hashes = unpack_hashes(packed)
    return list(zip(hashes[::2], hashes[1::2], strict=True))


def pack_hashes(hashes: Iterable[int]) -> bytes:
    return b"".join(key_hash.to_bytes(8, "big") for key_hash in hashes)


def unpack_hashes(packed: bytes) -> list[int]:
    return [int.from_bytes(packed[offset : offset + 8], "big") for offset in range(0, len(packed), 8)]


def checked_range(prefix: int, bits: int) -> HashRange:
    """The range that a peer named. Raises ``RemoteError`` if no level of the tree has it."""
    if bits > HASH_BITS or bits % BITS_PER_LEVEL or bits == BITS_PER_LEVEL or prefix >> bits:
        raise RemoteError(f"not a range of the tree: prefix {prefix} of {bits} bits")
    return HashRange(prefix, bits)


def pack_rows(hash_range: HashRange, rows: Iterable[tuple[int, int, int]]) -> bytes:
    """Rows of a range: the hash, the salted digest and the milliseconds of each."""
    length, first = _row_bytes(hash_range), hash_range.first
    return b"".join(
        ((key_hash - first) << (DIGEST_BITS + _MS_BITS) | digest << _MS_BITS | ms).to_bytes(length, "big")
        for key_hash, digest, ms in rows
    )


def unpack_rows(hash_range: HashRange, packed: bytes) -> RowListing:
    """The rows that a peer listed. Raises ``RemoteError``."""
    length, first = _row_bytes(hash_range), hash_range.first
    if len(packed) % length:
        raise RemoteError(f"a list of {len(packed)} bytes is not a list of rows of {length} bytes")
    rows: RowListing = {}
    for offset in range(0, len(packed), length):
        row = int.from_bytes(packed[offset : offset + length], "big")
        key_hash = first + (row >> (DIGEST_BITS + _MS_BITS))
        if key_hash > hash_range.last:
            raise RemoteError("a listed row lies outside its range")
        rows.setdefault(key_hash, {})[row >> _MS_BITS & (1 << DIGEST_BITS) - 1] = row & (1 << _MS_BITS) - 1
    return rows


def _row_bytes(hash_range: HashRange) -> int:
    """The length of a listed row. Of its hash, it has only the bytes that the range leaves open."""
    return (HASH_BITS - hash_range.bits + 7) // 8 + _DIGEST_AND_MS_BYTES


def is_newer(rows: dict[int, int], other_rows: dict[int, int]) -> bool:
    """True if the one row of ``these`` at a hash supersedes the one of ``those``, by the milliseconds.

    That holds if both rows are of one key. A list does not show this, so whoever gets the later row compares
    the keys. Where a side lists more than one row, the answer is False.
    """
    if len(rows) != 1 or len(other_rows) != 1:
        return False
    [row_ms], [other_ms] = rows.values(), other_rows.values()
    return row_ms > other_ms > 0
