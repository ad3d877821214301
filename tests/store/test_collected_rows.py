"""Permanent removal of rows, and the GC deadline index."""

from random import Random

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_at
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import entry_digest, key_hash
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.gc.deadline import NEVER, TOMBSTONE_BIT, gc_deadline_of
from kvgossip.model.ids import ReplicaId
from kvgossip.store.interface import CommitBatch, RowChange, Store
from tests.store.conftest import Disk
from tests.store.rows import SEED, all_hash_rows, commit, key, put, removal

DEADLINE_MAX = (1 << 64) - 1


def entry_change(store: Store, name: str, *, expires_ms: int = 0, deleted_ms: int = 0) -> RowChange:
    """A value that expires, or with ``deleted_ms`` a tombstone of that time."""
    row_key = key(name)
    value = None if deleted_ms else Value(b"v", "", expires_ms)
    entry = LwwRegister(Dot(ReplicaId(1), 1), timestamp_at(deleted_ms or 1), value)
    data = encode_entry(entry)
    position = key_hash(SEED, row_key), row_key
    (old,) = store.get_summaries([position])
    digest, old_digest = entry_digest(SEED, row_key, data), None if old is None else old.digest
    old_deadline = NEVER if old is None else old.gc_deadline
    return RowChange(row_key, position[0], digest, data, old_digest, gc_deadline_of(entry), old_deadline)


def deadlines(
    store: Store, first: int = 0, last: int = DEADLINE_MAX, *, rows_max: int = 100
) -> list[tuple[int, str]]:
    return [
        (deadline, row_key[1:].decode())
        for deadline, row_key in store.scan_gc_deadlines(first, last, rows_max=rows_max)
    ]


def test_a_removed_row_leaves_nothing(disk: Disk) -> None:
    store = disk.open()
    put(store, a=b"1", b=b"2")
    root_before = store.tree.root
    put(store, c=b"3")
    commit(store, CommitBatch([removal(store, "c")]))
    assert store.get(key("c")) is None
    assert store.tree.root == root_before
    assert len(all_hash_rows(store)) == 2
    store.check_invariants()
    after = disk.crash(store)
    assert after.get(key("c")) is None
    assert after.tree.root == root_before
    after.check_invariants()


def test_a_removal_is_not_seen_before_it_is_published(store: Store) -> None:
    put(store, a=b"1")
    batch = CommitBatch([removal(store, "a")])
    store.prepare(batch)
    store.write(batch)
    assert store.get(key("a")) == b"1"
    assert len(all_hash_rows(store)) == 1
    store.publish(batch)
    assert store.get(key("a")) is None


@pytest.mark.slow
def test_a_store_can_shrink_to_nothing_and_grow_again(disk: Disk) -> None:
    store = disk.open()
    names = [f"{i}" for i in range(9_000)]
    for start in range(0, len(names), 1_000):
        put(store, **dict.fromkeys(names[start : start + 1_000], b"v"))
    full = store.tree.root
    for start in range(0, len(names), 1_000):
        commit(store, CommitBatch([removal(store, name) for name in names[start : start + 1_000]]))
    assert store.tree.root == (0, 0)
    store.check_invariants()
    store = disk.crash(store)
    put(store, **dict.fromkeys(names, b"v"))
    assert store.tree.root == full
    store.check_invariants()


def test_rows_are_indexed_by_gc_deadline(store: Store) -> None:
    commit(
        store,
        CommitBatch(
            [
                entry_change(store, "later", expires_ms=300),
                entry_change(store, "soon", expires_ms=100),
                entry_change(store, "deleted", deleted_ms=50),
                entry_change(store, "never"),
            ]
        ),
    )
    assert deadlines(store) == [(100, "soon"), (300, "later"), (TOMBSTONE_BIT | 50, "deleted")]
    assert deadlines(store, last=100) == [(100, "soon")]
    assert deadlines(store, last=99) == []
    assert deadlines(store, first=101) == [(300, "later"), (TOMBSTONE_BIT | 50, "deleted")]
    assert deadlines(store, rows_max=1) == [(100, "soon")]
    assert store.tombstone_count == 1
    store.check_invariants()


def test_row_has_only_one_gc_deadline(disk: Disk) -> None:
    store = disk.open()
    commit(store, CommitBatch([entry_change(store, "a", expires_ms=100)]))
    commit(store, CommitBatch([entry_change(store, "a", expires_ms=200)]))
    assert deadlines(store) == [(200, "a")]
    commit(store, CommitBatch([entry_change(store, "a", deleted_ms=7)]))
    assert (deadlines(store), store.tombstone_count) == ([(TOMBSTONE_BIT | 7, "a")], 1)
    store = disk.crash(store)
    assert (deadlines(store), store.tombstone_count) == ([(TOMBSTONE_BIT | 7, "a")], 1)
    commit(store, CommitBatch([removal(store, "a")]))
    assert (deadlines(store), store.tombstone_count) == ([], 0)
    store.check_invariants()


@pytest.mark.parametrize("seed", [SEED + 1])
def test_gc_index_survives_a_reseed(disk: Disk, seed: int) -> None:
    store = disk.open()
    commit(store, CommitBatch([entry_change(store, f"{i}", expires_ms=i) for i in range(1, 4)]))
    commit(store, CommitBatch([entry_change(store, "gone", deleted_ms=9)]))
    before = deadlines(store)
    store.reseed(seed)
    assert (deadlines(store), store.tombstone_count) == (before, 1)
    store.check_invariants()
    store = disk.crash(store, digest_seed=SEED)
    assert (deadlines(store), store.tombstone_count) == (before, 1)
    store.check_invariants()


@pytest.mark.slow
def test_random_writes_and_removals_keep_the_index_right(disk: Disk) -> None:
    rng, store = Random(5), disk.open()
    for _ in range(40):
        changes = []
        for name in rng.sample(range(60), 12):
            exists = store.get(key(f"{name}")) is not None
            if exists and rng.random() < 0.4:
                changes.append(removal(store, f"{name}"))
            else:
                when = {"expires_ms": rng.randrange(5)} if rng.random() < 0.6 else {"deleted_ms": 3}
                changes.append(entry_change(store, f"{name}", **when))
        commit(store, CommitBatch(changes))
        store.check_invariants()
        if rng.random() < 0.2:
            store = disk.crash(store)
            store.check_invariants()
