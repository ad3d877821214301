"""The Merkle tree over the hashes of keys: which ranges of two stores differ, at the cost of the difference.

The *fingerprint* of a range of hashes is the sum (mod 2**128) of the digests of its entries and their number.
A sum does not depend on the shape of the tree, so trees of different depth compare, an inner node is the sum
of its leaves, and an overwrite costs one subtraction and one addition. (Merkle 1987; the use for anti-entropy
is Dynamo's, DeCandia et al. 2007. Both hash the hashes of the children; a sum is easier to forge, and the
digests are seeded from the cluster secret instead.)

A *range* is (prefix, bits): all hashes whose top ``bits`` bits are ``prefix``.

The tree grows by linear hashing (Litwin 1980), on the top bits: with ``depth`` d and ``split_count`` s, the
first s of the 2**d ranges of d bits have been split into two leaves of d + 1 bits, the others are leaves
still. Each commit splits the leaves that it owes, in order, by reading the rows of those leaves, so no commit
pays for the whole. When s reaches 2**d, d goes up by one. Leaves hold 16 to 64 rows, 32 in the mean; below
8,192 rows there are 256 leaves, which hold less. The tree does not shrink. A nearly empty one grows
ahead of the rows that it is told to ``expect``, because an empty leaf is split without reading.

Leaves lie in flat arrays (``store/merkle_leaves.py``): 20 bytes a leaf, some 6 MB at ten million rows, and no Python
object for any entry. The 256 sums at 8 bits and the root are kept beside them.

``prepare`` computes what a batch does to the tree as records, which are written with its rows, and changes
nothing; ``publish`` applies the records. So the tree at rest is always that of the rows at rest, and is
loaded, not computed, at a start.

Invariants: the root is the sum of the leaves, without those that were split; there are at least
row_count / 32 leaves, unless the last batch came to the end of a depth: then the next one does the rest.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from typing import NamedTuple, Protocol

from kvgossip.model.digest import DIGEST_MASK
from kvgossip.store.merkle_leaves import HEADER_RECORD, LeafDelta, Leaves, TreeHeader, page_record, seed_check

TOP_BITS = 8
ROWS_PER_LEAF = 32
PRESPLIT_ROWS_PER_LEAF = 4
"""A tree that grows ahead gains a leaf for this many new rows. So one that expects in vain stays small."""
HASH_BITS = 64


class Fingerprint(NamedTuple):
    """Describes a range of hashes: the sum (mod 2**128) of its entry digests, and how many rows it has."""

    sum: int
    row_count: int


EMPTY = Fingerprint(0, 0)


class DigestChange(Protocol):
    """What the tree needs to know of a changed row. ``old_digest`` is None if it is new, ``digest`` if it is
    gone."""

    @property
    def hash(self) -> int: ...
    @property
    def digest(self) -> int | None: ...
    @property
    def old_digest(self) -> int | None: ...


class LeafCorrection(NamedTuple):
    """What a recount found to be missing in a leaf, to be added to its sum and its row count.

    ``hash`` is the last one of the leaf. If the leaf is split before it is corrected, the error stays in the
    upper half (see ``_split``), and so does this hash.
    """

    hash: int
    sum_delta: int
    row_delta: int


_HashDelta = tuple[int, int, int]
"""A hash, and what is added there to the sum and to the row count."""

ReadDigests = Callable[[int, int], Iterable[tuple[int, int]]]
"""(hash, digest) of all published rows with first <= hash <= last, in any order."""


class MerkleTree:
    """The tree over the published rows. Below its leaves it asks ``read`` for the rows of a range."""

    def __init__(self, digest_seed: int, read: ReadDigests) -> None:
        """The tree over no rows."""
        self._seed_check = seed_check(digest_seed)
        self._read = read
        self._header = TreeHeader(self._seed_check, TOP_BITS, 0, 0, 0)
        self._shallow = Leaves(1 << TOP_BITS)
        self._deep = Leaves(0)
        self._top_sums = [0] * (1 << TOP_BITS)
        """Not reduced: that is left to whoever asks."""
        self._top_counts = [0] * (1 << TOP_BITS)
        self._expected_count = 0

    @staticmethod
    def load(
        digest_seed: int, read: ReadDigests, records: Mapping[int, bytes] | Iterable[tuple[int, bytes]]
    ) -> "MerkleTree | None":
        """The tree from its ``records`` on disk; None if they are of another seed, incomplete or garbled."""
        pages = dict(records)
        header = TreeHeader.decode(pages.pop(HEADER_RECORD, b""))
        tree = MerkleTree(digest_seed, read)
        if header is None or header.seed_check != tree._seed_check:
            return None
        tree._allocate(header)
        if not all(tree._load_page(record, data) for record, data in pages.items()):
            return None
        for prefix in range(1 << TOP_BITS):
            tree._top_sums[prefix], tree._top_counts[prefix] = tree._leaf_sum(prefix, TOP_BITS)
        return tree if tree._node_fingerprint(0, 0) == tree.root else None

    # -- queries

    @property
    def root(self) -> Fingerprint:
        return Fingerprint(self._header.sum, self._header.row_count)

    @property
    def leaf_count(self) -> int:
        return self._header.leaf_count

    def is_summed(self, prefix: int, bits: int) -> bool:
        """True if the range is a leaf or above the leaves, so that its fingerprint reads no rows."""
        depth = self._header.depth
        return bits <= depth or (bits == depth + 1 and prefix >> 1 < self._header.split_count)

    def fingerprint(self, prefix: int, bits: int) -> Fingerprint:
        """The fingerprint of one range, at any depth. Adds up leaves, or reads the rows below them."""
        if self.is_summed(prefix, bits):
            return self._node_fingerprint(prefix, bits)
        digests = [digest for _, digest in self._read(*hash_range(prefix, bits))]
        return Fingerprint(sum(digests) & DIGEST_MASK, len(digests))

    def children(self, prefix: int, bits: int, child_bits: int) -> list[Fingerprint]:
        """The fingerprints of the ranges of ``child_bits`` bits in (``prefix``, ``bits``), in order.

        Takes a step for each leaf in the range, or for each row of it if a child is below the leaves.
        """
        assert 0 <= bits <= child_bits <= HASH_BITS
        first = prefix << child_bits - bits
        end = prefix + 1 << child_bits - bits
        if child_bits == TOP_BITS:
            tops = zip(self._top_sums[first:end], self._top_counts[first:end], strict=True)
            return [
                Fingerprint(digests & DIGEST_MASK, rows) if rows or digests else EMPTY
                for digests, rows in tops
            ]
        if self.is_summed(end - 1, child_bits):  # leaves are split in order, so all children are
            return [self._node_fingerprint(child, child_bits) for child in range(first, end)]
        sums = [0] * (end - first)
        counts = [0] * (end - first)
        for hash_, digest in self._read(*hash_range(prefix, bits)):
            child = (hash_ >> HASH_BITS - child_bits) - first
            sums[child] += digest
            counts[child] += 1
        return [Fingerprint(sums[i] & DIGEST_MASK, counts[i]) for i in range(end - first)]

    def leaf_at(self, hash_: int) -> tuple[int, int]:
        """The range (prefix, bits) of the leaf that holds ``hash_``."""
        bits = self._header.depth
        if hash_ >> HASH_BITS - bits < self._header.split_count:
            bits += 1
        return hash_ >> HASH_BITS - bits, bits

    def may_contain(self, first: int, last: int) -> bool:
        """False if no row has a hash from ``first`` to ``last``.

        Reads no rows, so it is also True for an empty part of a leaf that has some.
        """
        bits = HASH_BITS - (last - first).bit_length()
        prefix = first >> HASH_BITS - bits
        if hash_range(prefix, bits) != (first, last):
            return True  # several ranges of the tree, or parts of them
        leaf, leaf_bits = self.leaf_at(first)
        if bits > leaf_bits:
            prefix, bits = leaf, leaf_bits
        return self._node_fingerprint(prefix, bits).row_count > 0

    # -- commits

    def expect(self, row_count: int) -> None:
        """The store will probably have this many rows soon. Changes no fingerprint."""
        self._expected_count = row_count

    def prepare(
        self, changes: Sequence[DigestChange], corrections: Sequence[LeafCorrection] = ()
    ) -> dict[int, bytes]:
        """The new records of the tree for ``changes`` and ``mends``. Does not change the tree.

        A record with empty bytes is to be removed.
        """
        header = self._header
        split_count = header.split_count
        shift = HASH_BITS - header.depth
        deltas = _coalesce_deltas(changes, header.depth + 1)
        shallow: list[LeafDelta] = []
        deep: list[LeafDelta] = []
        total, row_count = header.sum, header.row_count
        for hash_, digests, rows in chain(corrections, deltas):
            total += digests
            row_count += rows
            if (index := hash_ >> shift) >= split_count:
                shallow.append((index, digests, rows))
            else:
                deep.append((hash_ >> shift - 1, digests, rows))
        new_splits = self._splits_needed(row_count)
        if new_splits:
            shallow = self._split(new_splits, deltas, shallow, deep)
        return self._records(header.grown(total, row_count, new_splits), shallow, deep)

    def publish(
        self,
        changes: Iterable[DigestChange],
        records: Mapping[int, bytes],
        corrections: Iterable[LeafCorrection] = (),
    ) -> None:
        """Apply the ``records`` that ``prepare(changes, mends)`` returned."""
        header = TreeHeader.decode(records[HEADER_RECORD])
        assert header is not None
        if header.depth == self._header.depth:
            self._deep.grow(2 * header.split_count)
        else:
            self._deep.grow(1 << header.depth)
        for record, data in records.items():
            if record != HEADER_RECORD and data:
                depth, page = divmod(record, 1 << 32)
                (self._shallow if depth == self._header.depth else self._deep).put_page(page, data)
        if header.depth > self._header.depth:
            self._shallow, self._deep = self._deep, Leaves(0)
        self._header = header
        sums, counts = self._top_sums, self._top_counts
        for hash_, digests, rows in chain(_coalesce_deltas(changes, TOP_BITS), corrections):
            top = hash_ >> HASH_BITS - TOP_BITS
            sums[top] += digests
            counts[top] += rows

    # -- checks

    def check_invariants(self) -> None:
        """Assert that the tree equals a recount over all rows."""
        header = self._header
        shallow = Leaves(1 << header.depth)
        deep = Leaves(2 * header.split_count)
        for hash_, digest in self._read(*hash_range(0, 0)):
            index = hash_ >> HASH_BITS - header.depth
            if index >= header.split_count:
                shallow.add(index, digest)
            else:
                deep.add(hash_ >> HASH_BITS - header.depth - 1, digest)
        assert shallow.equals(self._shallow, header.split_count), "a leaf differs from its rows"
        assert deep.equals(self._deep, 0), "a leaf differs from its rows"
        tops = self.children(0, 0, TOP_BITS)
        assert tops == [self._leaf_sum(prefix, TOP_BITS) for prefix in range(1 << TOP_BITS)]
        assert self._node_fingerprint(0, 0) == self.root, "the root is not the sum of the leaves"

    # -- private

    def _allocate(self, header: TreeHeader) -> None:
        self._header = header
        self._shallow = Leaves(1 << header.depth)
        self._deep = Leaves(2 * header.split_count)

    def _load_page(self, record: int, data: bytes) -> bool:
        """Load one page. False if there is no place for it."""
        depth, page = divmod(record, 1 << 32)
        if depth == self._header.depth:
            return self._shallow.put_page(page, data)
        return depth == self._header.depth + 1 and self._deep.put_page(page, data)

    def _node_fingerprint(self, prefix: int, bits: int) -> Fingerprint:
        if bits <= TOP_BITS:
            first, end = prefix << TOP_BITS - bits, prefix + 1 << TOP_BITS - bits
            return Fingerprint(sum(self._top_sums[first:end]) & DIGEST_MASK, sum(self._top_counts[first:end]))
        return self._leaf_sum(prefix, bits)

    def _leaf_sum(self, prefix: int, bits: int) -> Fingerprint:
        """The fingerprint of a range of at least ``TOP_BITS`` bits, from the leaves."""
        depth, split_count = self._header.depth, self._header.split_count
        if bits > depth:
            return Fingerprint(*self._deep[prefix])
        first, end = prefix << depth - bits, prefix + 1 << depth - bits
        middle = min(max(first, split_count), end)
        split_sum, split_rows = self._deep.total(2 * first, 2 * middle)
        unsplit_sum, unsplit_rows = self._shallow.total(middle, end)
        return Fingerprint((split_sum + unsplit_sum) & DIGEST_MASK, split_rows + unsplit_rows)

    def _splits_needed(self, row_count: int) -> int:
        """How many leaves a batch splits, after which there are ``row_count`` rows."""
        header, wanted = self._header, row_count // ROWS_PER_LEAF
        if 2 * header.row_count <= header.leaf_count * ROWS_PER_LEAF:  # else each split would read many rows
            presplit = header.leaf_count + (row_count - header.row_count) // PRESPLIT_ROWS_PER_LEAF
            wanted = max(wanted, min(presplit, self._expected_count // ROWS_PER_LEAF))
        return min(max(wanted, header.leaf_count), 2 << header.depth) - header.leaf_count

    def _split(
        self,
        new_splits: int,
        changed: Sequence[_HashDelta],
        shallow: Sequence[LeafDelta],
        deep: list[LeafDelta],
    ) -> list[LeafDelta]:
        """Split the next ``owed_count`` leaves: add their halves to ``deep``, with what has ``changed``.

        Returns what is left of ``shallow``. Only the rows of the lower half are read: the upper half is what
        remains.
        """
        depth, split_count = self._header.depth, self._header.split_count
        end = split_count + new_splits
        parents = {leaf: self._shallow[leaf] for leaf in range(split_count, end)}
        lower_halves = dict.fromkeys(parents, (0, 0))
        for leaf, digests, rows in shallow:
            if leaf < end:
                parents[leaf] = parents[leaf][0] + digests, parents[leaf][1] + rows
        for hash_, digests, rows in changed:
            leaf, is_high = divmod(hash_ >> HASH_BITS - depth - 1, 2)
            if leaf in lower_halves and not is_high:
                lower_halves[leaf] = lower_halves[leaf][0] + digests, lower_halves[leaf][1] + rows
        for leaf, (digests, rows) in parents.items():
            has_rows = rows or self._shallow[leaf][1]
            low = [digest for _, digest in self._read(*hash_range(2 * leaf, depth + 1))] if has_rows else []
            low_sum, low_rows = sum(low) + lower_halves[leaf][0], len(low) + lower_halves[leaf][1]
            deep += [(2 * leaf, low_sum, low_rows), (2 * leaf + 1, digests - low_sum, rows - low_rows)]
        return [delta for delta in shallow if delta[0] >= end]

    def _records(
        self, header: TreeHeader, shallow: Sequence[LeafDelta], deep: Sequence[LeafDelta]
    ) -> dict[int, bytes]:
        depth, split_count = self._header.depth, self._header.split_count
        records = {HEADER_RECORD: header.encode()}
        for page, data in self._shallow.pages_with(shallow):
            records[page_record(depth, page)] = data
        for page, data in self._deep.pages_with(deep):
            records[page_record(depth + 1, page)] = data
        split_end = split_count + header.leaf_count - self._header.leaf_count
        for page in Leaves.completed_pages(split_count, split_end):
            records[page_record(depth, page)] = b""
        return records


def hash_range(prefix: int, bits: int) -> tuple[int, int]:
    """The first and the last hash of a range."""
    first = prefix << HASH_BITS - bits
    return first, first + (1 << HASH_BITS - bits) - 1


def _coalesce_deltas(changes: Iterable[DigestChange], bits: int) -> list[_HashDelta]:
    """What ``changes`` add to the tree. Those that follow each other in one range of ``bits`` bits are added
    up, because an exchange brings rows in order of hash."""
    deltas: list[_HashDelta] = []
    shift = HASH_BITS - bits
    prefix = -1
    first = digests = rows = 0
    for change in changes:
        hash_, digest, old_digest = change.hash, change.digest, change.old_digest
        if (change_prefix := hash_ >> shift) != prefix:
            deltas.append((first, digests, rows))
            prefix, first, digests, rows = change_prefix, hash_, 0, 0
        if digest is not None:
            digests += digest
            rows += 1
        if old_digest is not None:
            digests -= old_digest
            rows -= 1
    deltas.append((first, digests, rows))
    return deltas[1:]  # the first one is from before the first change
