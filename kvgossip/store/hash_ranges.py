"""The ranges of key hashes that the nodes of the Merkle tree cover.

The range (prefix, bits) contains all 64-bit hashes whose top ``bits`` bits equal ``prefix``. For example,
(0, 0) is the root, and (0b01, 2) is the second quarter of all hashes, with the halves 0b010 and 0b011.
"""

HASH_BITS = 64


def hash_range(prefix: int, bits: int) -> tuple[int, int]:
    """The first and the last hash of a range."""
    first = prefix << (HASH_BITS - bits)
    return first, first + (1 << (HASH_BITS - bits)) - 1


def hash_ranges(prefixes: range, bits: int) -> list[tuple[int, int]]:
    """Like ``hash_range``, for consecutive ranges."""
    size = 1 << (HASH_BITS - bits)
    return [(first, first + size - 1) for first in range(prefixes.start * size, prefixes.stop * size, size)]


def descendants(prefix: int, bits: int, deeper_bits: int) -> tuple[int, int]:
    """Return the prefixes [first, end) of ``deeper_bits`` bits that make up the range (prefix, bits)."""
    extra_bits = deeper_bits - bits
    return prefix << extra_bits, (prefix + 1) << extra_bits
