"""The layout of the Merkle tree's leaves, in flat arrays and in on-disk records.

A leaf at *depth* d has a prefix of d bits, which is its index. Leaves exist at two depths at most
(``merkle_tree.py``), with one ``Leaves`` array for each.

A leaf is a 128-bit sum of digests and a 32-bit row count. Eight adjacent leaves of one depth form a 160-byte
*page*: twenty 64-bit words in memory, and one record with the same bytes on disk. Pages are large enough that
the tree for ten million rows loads in a fraction of a second, and small enough that a single-key write is
cheap. A commit rewrites one page per row, so pages are copied verbatim and never unpacked.

    words 0 to 7      the high 64 bits of each leaf's sum
    words 8 to 15     the low 64 bits of each leaf's sum
    words 16 to 19    the row counts, two per word, with the even leaf's count in the low half

For example, leaf 11 is *slot* 3 of page 1. Its sum is in words 3 and 11 of that page, and its row count in
the high half of word 17.

On disk, record 0 is the ``TreeHeader``, and ``page_record`` numbers the pages. All integers are
little-endian. An all-zero page may be omitted. Once a leaf has been split, its value in the page is
meaningless, and the page is deleted when all its leaves have been split.
"""

import struct
from array import array
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from itertools import chain

from kvgossip.model.digest import DIGEST_MASK

HEADER_RECORD = 0
PAGE_LEAVES = 8
PAGE_WORDS = 20
PAGE_BYTES = 8 * PAGE_WORDS
TREE_FORMAT = 1
RECORDS_PER_DEPTH = 1 << 32

_LOW_OFFSET = PAGE_LEAVES
_COUNTS_OFFSET = 2 * PAGE_LEAVES
_MASK_64 = (1 << 64) - 1
_MASK_32 = (1 << 32) - 1
_IS_BIG_ENDIAN = struct.pack("=H", 1) == struct.pack(">H", 1)  # "=" is the native byte order
_DEPTH_MAX = 40

_HEADER = struct.Struct("<B16sBI16sQ")
"""``TREE_FORMAT``, followed by the fields of ``TreeHeader``."""

type LeafDelta = tuple[int, int, int]
"""A leaf index, and the signed changes to its digest sum and row count."""


def page_record(depth: int, page: int) -> int:
    return depth * RECORDS_PER_DEPTH + page


def seed_check(digest_seed: int) -> bytes:
    """Bytes that show whether a tree on disk was made with ``digest_seed``, without revealing the seed."""
    return blake2b(digest_seed.to_bytes(8, "little"), digest_size=16, person=b"kvgossip tree").digest()


@dataclass(frozen=True, slots=True)
class TreeHeader:
    seed_check: bytes
    depth: int
    split_count: int
    """How many of the ``2 ** depth`` leaves have been split. Once all have, ``depth`` is incremented."""
    sum: int
    row_count: int

    @property
    def leaf_count(self) -> int:
        return (1 << self.depth) + self.split_count

    def grown(self, total: int, row_count: int, new_splits: int) -> TreeHeader:
        """Return the header after ``new_splits`` more splits, with the root (``total``, ``row_count``)."""
        depth, split_count = self.depth, self.split_count + new_splits
        if split_count == (1 << depth):
            depth, split_count = depth + 1, 0
        return TreeHeader(self.seed_check, depth, split_count, total & DIGEST_MASK, row_count)

    def encode(self) -> bytes:
        total = self.sum.to_bytes(16, "little")
        return _HEADER.pack(TREE_FORMAT, self.seed_check, self.depth, self.split_count, total, self.row_count)

    @staticmethod
    def decode(data: bytes) -> TreeHeader | None:
        """None if ``data`` is not a header of this format."""
        if len(data) != _HEADER.size or data[0] != TREE_FORMAT:
            return None
        _, check, depth, split_count, total, row_count = _HEADER.unpack(data)
        if depth > _DEPTH_MAX or split_count >= (1 << depth):
            return None
        return TreeHeader(check, depth, split_count, int.from_bytes(total, "little"), row_count)


class Leaves:
    """Leaves of one depth, in order of prefix, in whole pages. ``leaves[i]`` is (sum, row count)."""

    __slots__ = ("_words",)

    def __init__(self, leaf_count: int) -> None:
        self._words = array("Q")
        self.grow(leaf_count)

    def grow(self, leaf_count: int) -> None:
        """Make room for ``leaf_count`` leaves; new ones are zero."""
        page_count = (leaf_count + PAGE_LEAVES - 1) // PAGE_LEAVES
        missing_words = page_count * PAGE_WORDS - len(self._words)
        if missing_words > 0:
            self._words.extend(array("Q", [0]) * missing_words)

    def __getitem__(self, index: int) -> tuple[int, int]:
        page_number, slot = divmod(index, PAGE_LEAVES)
        page_start = page_number * PAGE_WORDS
        high = self._words[page_start + slot]
        low = self._words[page_start + _LOW_OFFSET + slot]
        count_pair = self._words[page_start + _COUNTS_OFFSET + slot // 2]
        row_count = (count_pair & _MASK_32) if slot % 2 == 0 else (count_pair >> 32)
        return (high << 64) | low, row_count

    def total(self, first: int, end: int) -> tuple[int, int]:
        """Return the digest sum and the row count of the leaves in [first, end).

        The sum is not yet reduced modulo 2 ** 128. The row count must be below 2 ** 32, because counts are
        added in their packed pairs, and the low half must not carry into the high half.
        """
        first_whole_page = (first + PAGE_LEAVES - 1) // PAGE_LEAVES
        end_page = end // PAGE_LEAVES
        if first_whole_page >= end_page:
            return self._total_one_by_one(range(first, end))
        if first % PAGE_LEAVES == 0 and end % PAGE_LEAVES == 0:
            return self._total_of_pages(first_whole_page, end_page)
        leaves_before = range(first, first_whole_page * PAGE_LEAVES)
        leaves_after = range(end_page * PAGE_LEAVES, end)
        edge_sum, edge_rows = self._total_one_by_one(chain(leaves_before, leaves_after))
        pages_sum, pages_rows = self._total_of_pages(first_whole_page, end_page)
        return edge_sum + pages_sum, edge_rows + pages_rows

    def pages_with(self, deltas: Iterable[LeafDelta]) -> Iterable[tuple[int, bytes]]:
        """Return the number and new bytes of each page that ``deltas`` affect, without applying them."""
        pages: dict[int, array[int]] = {}
        words = self._words
        for leaf, sum_delta, row_delta in deltas:
            page_number, slot = leaf // PAGE_LEAVES, leaf % PAGE_LEAVES
            page = pages.get(page_number)
            if page is None:
                offset = page_number * PAGE_WORDS
                page = words[offset : offset + PAGE_WORDS]  # a copy
                if not page:  # newly split leaves lie beyond the array, and start as zeros
                    page = array("Q", bytes(PAGE_BYTES))
                pages[page_number] = page
            old_sum = (page[slot] << 64) | page[_LOW_OFFSET + slot]
            new_sum = old_sum + sum_delta
            page[slot] = (new_sum >> 64) & _MASK_64  # the mask reduces the sum modulo 2 ** 128
            page[_LOW_OFFSET + slot] = new_sum & _MASK_64
            if row_delta:
                count_shift = 0 if slot % 2 == 0 else 32
                page[_COUNTS_OFFSET + slot // 2] += row_delta << count_shift
        if _IS_BIG_ENDIAN:
            for page in pages.values():
                page.byteswap()
        return [(page_number, page.tobytes()) for page_number, page in pages.items()]

    def put_page(self, page_number: int, data: bytes) -> bool:
        """Replace the leaves of one page. False if ``data`` is garbled or there is no such page."""
        offset = page_number * PAGE_WORDS
        if offset >= len(self._words) or len(data) != PAGE_BYTES:
            return False
        page = array("Q", data)
        if _IS_BIG_ENDIAN:
            page.byteswap()
        self._words[offset : offset + PAGE_WORDS] = page
        return True

    @staticmethod
    def completed_pages(first: int, end: int) -> range:
        """Return the pages whose last leaf is in [first, end). Splitting that leaf makes a page obsolete."""
        return range(first // PAGE_LEAVES, end // PAGE_LEAVES)

    def _total_one_by_one(self, indices: Iterable[int]) -> tuple[int, int]:
        digest_sum = row_count = 0
        for index in indices:
            leaf_sum, leaf_rows = self[index]
            digest_sum += leaf_sum
            row_count += leaf_rows
        return digest_sum, row_count

    def _total_of_pages(self, first_page: int, end_page: int) -> tuple[int, int]:
        """Sum whole pages by column (the same word of every page), which avoids a Python loop per leaf."""
        words = self._words[first_page * PAGE_WORDS : end_page * PAGE_WORDS]
        column_sums: Sequence[int] = words
        if end_page - first_page > 1:
            column_sums = [sum(words[column::PAGE_WORDS]) for column in range(PAGE_WORDS)]
        high = sum(column_sums[:_LOW_OFFSET])
        low = sum(column_sums[_LOW_OFFSET:_COUNTS_OFFSET])
        count_pair = sum(column_sums[_COUNTS_OFFSET:])
        even_leaf_rows, odd_leaf_rows = count_pair & _MASK_32, count_pair >> 32
        return (high << 64) + low, even_leaf_rows + odd_leaf_rows
