"""The tree of every store equals a naive one, however it grew."""

from random import Random

import pytest

from kvgossip.store import merkle_leaves, merkle_tree
from kvgossip.store.interface import CommitBatch, RowChange, Store
from kvgossip.store.memory import MemoryStore
from kvgossip.store.merkle_tree import MerkleTree
from tests.store.conftest import Disk
from tests.store.rows import SEED, all_hash_rows, commit, key, naive_fingerprint, random_batch
from tests.suites import cases


@pytest.fixture
def small_leaves(monkeypatch: pytest.MonkeyPatch) -> None:
    """Splits begin at 256 rows instead of 8,192."""
    monkeypatch.setattr(merkle_tree, "ROWS_PER_LEAF", 1)


def fill(store: Store, rng: Random, *, row_count: int) -> None:
    """Random batches of all sizes, until ``row_count`` names have been tried."""
    while store.tree.root.row_count < row_count * 0.8:
        commit(store, random_batch(store, rng, row_count=rng.randrange(1, 200), name_count=row_count))


@pytest.mark.slow
@cases("rng_seed", range(3), ci=1)
@pytest.mark.usefixtures("small_leaves")
def test_tree_matches_its_rows_while_it_grows(store: Store, rng_seed: int) -> None:
    rng = Random(rng_seed)
    for _ in range(30):
        commit(store, random_batch(store, rng, row_count=rng.randrange(1, 150), name_count=2_000))
        store.check_invariants()
        assert store.tree.leaf_count > store.tree.root.row_count - 150, "more than one batch behind"
    assert store.tree.leaf_count > 1_024


@pytest.mark.slow
@cases("rows_per_leaf", [1, 32], ci=1)
def test_rows_that_come_in_order_of_hash_are_counted_in_their_own_leaves(
    store: Store, monkeypatch: pytest.MonkeyPatch, rows_per_leaf: int
) -> None:
    """Adjacent changes are summed before they reach the tree, even in leaves that the batch splits."""
    monkeypatch.setattr(merkle_tree, "ROWS_PER_LEAF", rows_per_leaf)
    rng = Random(4)
    for _ in range(6):
        batch = random_batch(store, rng, row_count=700, name_count=2_000)
        batch.changes.sort(key=lambda change: change.hash)
        commit(store, batch)
        store.check_invariants()


@pytest.mark.slow
@pytest.mark.usefixtures("small_leaves")
def test_fingerprints_equal_a_naive_sum_at_all_depths(store: Store) -> None:
    rng = Random(1)
    fill(store, rng, row_count=700)
    rows = all_hash_rows(store)
    assert 512 < store.tree.leaf_count < 1_024, "some leaves have 9 bits, some 10"
    for bits in range(65):
        prefixes = {0, (1 << bits) - 1, *(row.hash >> 64 - bits for row in rng.sample(rows, 10))}
        for prefix in prefixes:
            assert store.tree.fingerprint(prefix, bits) == naive_fingerprint(rows, prefix, bits), (
                prefix,
                bits,
            )


@pytest.mark.slow
@pytest.mark.usefixtures("small_leaves")
def test_may_contain_has_no_false_negatives(store: Store) -> None:
    """Scans skip the ranges that it reports as empty."""
    rng = Random(3)
    fill(store, rng, row_count=700)
    tree = store.tree
    removed = [row for row in all_hash_rows(store) if rng.random() < 0.9]
    commit(store, CommitBatch([RowChange(row.key, row.hash, None, None, row.digest) for row in removed]))
    rows = all_hash_rows(store)
    assert 0 < len(rows) < 200
    for bits in range(65):
        for prefix in {0, (1 << bits) - 1, *(row.hash >> 64 - bits for row in (*rows, *removed))}:
            may_contain = tree.may_contain(*merkle_tree.hash_range(prefix, bits))
            _, count = naive_fingerprint(rows, prefix, bits)
            assert (
                may_contain == bool(count)
                if tree.is_at_or_above_leaves(prefix, bits)
                else may_contain >= bool(count)
            )
    assert tree.may_contain(5, 11), "not a range of the tree"


@pytest.mark.slow
@pytest.mark.usefixtures("small_leaves")
def test_children_of_several_ranges_may_be_requested_in_any_order(store: Store) -> None:
    rng = Random(4)
    fill(store, rng, row_count=700)
    levels = [(8, 10), (9, 13), (10, 14), (14, 18)] * 10
    parents = [(rng.getrandbits(bits), bits, child_bits) for bits, child_bits in levels] * 2
    assert store.tree.children_of_each(parents) == [store.tree.children(*parent) for parent in parents]


@pytest.mark.slow
@pytest.mark.usefixtures("small_leaves")
def test_children_are_the_fingerprints_of_the_ranges_below(store: Store) -> None:
    rng = Random(2)
    fill(store, rng, row_count=700)
    rows = all_hash_rows(store)
    for bits in (0, 1, 4, 7, 8, 9, 10, 11, 30, 60, 64):
        for child_bits in {bits, min(bits + 1, 64), min(bits + 4, 64)} | (
            {8, 9, 10, 11} if bits == 0 else set()
        ):
            if child_bits < bits:
                continue
            prefix = rng.choice(rows).hash >> 64 - bits
            first = prefix << child_bits - bits
            assert store.tree.children(prefix, bits, child_bits) == [
                naive_fingerprint(rows, first + i, child_bits) for i in range(1 << child_bits - bits)
            ], (prefix, bits, child_bits)


def test_trees_of_different_depth_compare(monkeypatch: pytest.MonkeyPatch) -> None:
    shallow, deep = MemoryStore(SEED), MemoryStore(SEED)
    fill(shallow, Random(5), row_count=600)
    monkeypatch.setattr(merkle_tree, "ROWS_PER_LEAF", 1)
    fill(deep, Random(5), row_count=600)
    assert shallow.tree.leaf_count == 256 < deep.tree.leaf_count
    for child_bits in range(13):
        assert shallow.tree.children(0, 0, child_bits) == deep.tree.children(0, 0, child_bits)


@pytest.mark.slow
@pytest.mark.usefixtures("small_leaves")
def test_the_order_of_commits_does_not_matter(store: Store) -> None:
    rng = Random(9)
    changes = [
        RowChange(key(f"{i}"), rng.getrandbits(64), rng.getrandbits(128), b"", None) for i in range(900)
    ]
    other = MemoryStore(SEED)
    commit(other, CommitBatch(changes))
    rng.shuffle(changes)
    for start in range(0, 900, 100):
        commit(store, CommitBatch(changes[start : start + 100]))
    assert store.tree.root == other.tree.root
    assert store.tree.children(0, 0, 12) == other.tree.children(0, 0, 12)


@pytest.mark.slow
def test_rows_of_one_hash_fill_one_leaf(store: Store) -> None:
    for start in range(0, 9_000, 1_000):
        commit(
            store,
            CommitBatch([RowChange(key(f"{i}"), 5, i + 1, b"", None) for i in range(start, start + 1_000)]),
        )
    assert store.tree.fingerprint(5, 64) == store.tree.root == (sum(range(9_001)), 9_000)
    store.tree.check_invariants()


@pytest.mark.slow
@pytest.mark.usefixtures("small_leaves")
def test_a_start_reads_the_tree_and_no_row(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    store = disk.open()
    fill(store, Random(4), row_count=1_500)
    reads: list[object] = []
    load = MerkleTree.load

    def load_watched(
        digest_seed: int, read: merkle_tree.ReadFingerprints, records: dict[int, bytes]
    ) -> MerkleTree | None:
        def watched(bounds: list[tuple[int, int]]) -> object:
            reads.extend(bounds)
            return read(bounds)

        return load(digest_seed, watched, records)  # type: ignore[arg-type]

    monkeypatch.setattr(MerkleTree, "load", load_watched)
    after = disk.crash(store)
    assert (after.tree.root, after.tree.leaf_count) == (store.tree.root, store.tree.leaf_count)
    assert after.tree.children(0, 0, 9) == store.tree.children(0, 0, 9)
    assert reads == []
    after.check_invariants()


@pytest.mark.slow
@pytest.mark.usefixtures("small_leaves")
def test_commit_cost_is_proportional_to_its_rows() -> None:
    store = MemoryStore(SEED)
    fill(store, Random(6), row_count=3_000)
    before = store.tree.leaf_count
    batch = random_batch(store, Random(7), row_count=10, name_count=100_000)
    store.prepare(batch)
    assert len(batch.leaves) <= 10 + 10 + 1 + 2, "ten changed pages, ten splits, the header, removed pages"
    store.write(batch)
    store.publish(batch)
    assert store.tree.leaf_count <= before + 10


@pytest.mark.slow
def test_splits_left_over_from_a_large_batch_happen_in_the_next(store: Store) -> None:
    rng = Random(8)
    commit(store, random_batch(store, rng, row_count=20_000, name_count=20_000))
    assert store.tree.leaf_count == 512
    commit(store, CommitBatch())
    assert store.tree.leaf_count == 20_000 // merkle_tree.ROWS_PER_LEAF
    store.check_invariants()


def stream(store: Store, numbers: range, *, old_digest: int | None = None) -> list[int]:
    """Commit some of 32,768 rows in order of hash, 512 at a time. Returns the leaves after each batch."""
    leaf_counts = []
    for start in numbers[::512]:
        rows = [RowChange(key(f"{n}"), n << 49, 5, b"", old_digest) for n in range(start, start + 512)]
        commit(store, CommitBatch(rows))
        leaf_counts.append(store.tree.leaf_count)
    return leaf_counts


@pytest.mark.slow
def test_empty_tree_presplits_for_expected_rows(store: Store) -> None:
    store.tree.expect(32_768)
    assert stream(store, range(4_096)) == [384, 512, 640, 768, 896, 1_024, 1_024, 1_024]
    store.tree.check_invariants()
    assert set(stream(store, range(4_096, 32_768))) == {1_024}
    store.tree.check_invariants()


def test_a_tree_that_expects_too_much_grows_only_with_new_rows() -> None:
    store = MemoryStore(SEED)
    store.tree.expect(1 << 63)
    assert stream(store, range(1_024)) == [384, 512]
    assert stream(store, range(1_024), old_digest=5) == [512, 512]


def test_tree_with_full_leaves_does_not_presplit() -> None:
    """A commit would read thousands of rows to split them."""
    store = MemoryStore(SEED)
    stream(store, range(8_192))
    store.tree.expect(1_000_000)
    assert stream(store, range(8_192, 9_216)) == [272, 288]


# -- records


def records_of(store: MemoryStore) -> dict[int, bytes]:
    records: dict[int, bytes] = {}
    for i in range(0, 3_000, 100):
        batch = CommitBatch([RowChange(key(f"{n}"), n << 52, n + 1, b"", None) for n in range(i, i + 100)])
        store.prepare(batch)
        records.update(batch.leaves)
        store.write(batch)
        store.publish(batch)
    return {number: data for number, data in records.items() if data}


@pytest.mark.usefixtures("small_leaves")
def test_inconsistent_tree_records_are_rejected() -> None:
    store = MemoryStore(SEED)
    records = records_of(store)

    def load(changed: dict[int, bytes], seed: int = SEED) -> MerkleTree | None:
        return MerkleTree.load(seed, lambda bounds: [], {**records, **changed})

    tree = load({})
    assert tree is not None
    assert tree.root == store.tree.root
    header = records[merkle_leaves.HEADER_RECORD]
    page = max(records)
    assert load({}, seed=SEED + 1) is None
    assert load({merkle_leaves.HEADER_RECORD: b""}) is None
    assert load({merkle_leaves.HEADER_RECORD: b"\x02" + header[1:]}) is None
    assert load({merkle_leaves.HEADER_RECORD: header[:-1] + b"\x01"}) is None
    assert load({page: records[page][:-1]}) is None
    assert load({page: bytes(len(records[page]))}) is None
    assert load({page + 1: records[page]}) is None
    assert load({merkle_leaves.page_record(3, 0): records[page]}) is None


def test_tree_encoding_is_stable() -> None:
    """Golden: changing them means raising ``TREE_FORMAT``."""
    tree = MerkleTree(SEED, lambda bounds: [])
    records = tree.prepare([RowChange(key("k"), 0x0A << 56, 0x1122 << 64 | 0x33, b"", None)])
    page = bytearray(merkle_leaves.PAGE_LEAVES * 20)
    page[16:18] = b"\x22\x11"
    page[64 + 16] = 0x33
    page[128 + 8] = 1
    check = merkle_leaves.seed_check(SEED)
    assert check.hex() == "a3114627ef0b01f4cef30dc7619959bf"
    assert records == {
        merkle_leaves.HEADER_RECORD: b"\x01"
        + check
        + b"\x08"
        + bytes(4)
        + b"\x33"
        + bytes(7)
        + b"\x22\x11"
        + bytes(6)
        + b"\x01"
        + bytes(7),
        8 << 32 | 1: bytes(page),
    }


@pytest.mark.slow
def test_halves_of_leaves_are_found_by_reading_half_of_the_rows(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(store, Random(5), row_count=600)
    read = store.tree._read
    expected = read([merkle_tree.hash_range(prefix, 9) for prefix in range(512)])
    found: list[merkle_tree.Fingerprint] = []

    def watched(bounds: list[tuple[int, int]]) -> list[merkle_tree.Fingerprint]:
        fingerprints = read(bounds)
        found.extend(fingerprints)
        return fingerprints

    monkeypatch.setattr(store.tree, "_read", watched)
    assert store.tree.children(0, 0, 9) == expected
    assert 0 < sum(fingerprint.row_count for fingerprint in found) < 0.6 * store.tree.root.row_count
