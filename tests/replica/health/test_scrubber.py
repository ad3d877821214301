"""The scrubber detects a Merkle tree that does not match its rows, logs it, and repairs it on disk."""

from collections.abc import Iterator

import pytest

from kvgossip.config import Tuning
from kvgossip.model.digest import entry_digest, key_hash
from kvgossip.model.ids import Key
from kvgossip.replica.health.scrubber import STEP_ROWS
from kvgossip.store.interface import CommitBatch, RowChange
from kvgossip.store.memory import MemoryStore
from tests.replica.manual_replica import SECRET, ManualReplica, kv, mv, roots, run

SEED = SECRET.digest_seed
PASS_MS = 20_000


def corrupt_tree(store: MemoryStore, key: Key, *, is_new: bool) -> None:
    """Rewrite a row with a wrong previous digest, as a bug in the write path would."""
    data = store.get(key)
    assert data is not None
    digest = entry_digest(SEED, key, data)
    wrong = None if is_new else digest ^ 5
    batch = CommitBatch([RowChange(key, key_hash(SEED, key), digest, data, wrong)])
    store.prepare(batch)
    store.write(batch)
    store.publish(batch)


def logged_corrections(node: ManualReplica) -> Iterator[int]:
    return (int(event.fields["rows"]) for event in node.events if event.name == "tree-mended")


def advance(node: ManualReplica, ms: int) -> None:
    for _ in range(ms // 100):
        node.advance(100)
        node.commit()


@pytest.mark.parametrize("is_new", [True, False])
def test_tree_mismatch_is_logged_and_repaired_on_disk(is_new: bool) -> None:
    node = ManualReplica()
    for number in range(600):
        node.put(kv(f"k{number}"), b"v")
    node.commit()
    correct_root = node.replica.status().root
    corrupt_tree(node.store, kv("k7"), is_new=is_new)
    assert node.replica.status().root != correct_root
    advance(node, PASS_MS)
    assert node.replica.status().root == correct_root
    assert list(logged_corrections(node)) == [-1 if is_new else 0]
    assert node.replica.status().counters["recount_differences"] == 1
    node.store.check_invariants()
    node.store.reopen().check_invariants()


def test_writes_between_the_step_and_its_commit_do_no_harm() -> None:
    node = ManualReplica()
    for number in range(50):
        node.put(kv(f"k{number}"), b"v")
    node.commit()
    corrupt_tree(node.store, kv("k7"), is_new=True)
    while not node.commits:
        node.advance(100)
    node.put(kv("k7"), b"w")
    node.put(kv("new"), b"w")
    node.commit()
    node.store.check_invariants()


def test_correct_tree_is_not_modified_and_steps_are_bounded() -> None:
    node = ManualReplica()
    for number in range(3 * STEP_ROWS):
        node.put(kv(f"k{number}"), b"v")
    node.commit()
    steps = 0
    while not node.replica.status().counters["recounts"]:
        node.advance(500)
        steps += 1
        assert not node.commits, "nothing is written"
    assert steps >= 3
    assert not list(logged_corrections(node))


def test_nodes_converge_again_after_a_tree_repair() -> None:
    n1, n2 = ManualReplica("n1", tuning=Tuning(recount_pause_ms=1_000)), ManualReplica("n2", seeds=["n1"])
    n1.write(kv("a"), b"1")
    run([n1, n2], 3_000)
    assert len(roots([n1, n2])) == 1
    corrupt_tree(n1.store, kv("a"), is_new=True)
    assert len(roots([n1, n2])) == 2
    run([n1, n2], 5_000)
    assert list(logged_corrections(n1)) == [-1]
    assert len(roots([n1, n2])) == 1


def test_scan_counts_keys_tombstones_and_siblings() -> None:
    node = ManualReplica()
    assert node.replica.status().entry_counts is None
    for number in range(5):
        node.write(kv(f"k{number}"), b"v")
    node.write(kv("k0"), None)
    for body in (b"1", b"2", b"3"):
        node.write(mv("m"), body)
    advance(node, PASS_MS)
    counts = node.replica.status().entry_counts
    assert counts is not None
    assert (counts.key_count, counts.tombstone_count, counts.sibling_count) == (5, 1, 3)


def test_an_undecodable_row_is_logged_and_ends_the_count() -> None:
    node = ManualReplica()
    key, data = kv("damaged"), b"\xff"
    batch = CommitBatch([RowChange(key, key_hash(SEED, key), entry_digest(SEED, key, data), data, None)])
    node.store.prepare(batch)
    node.store.write(batch)
    node.store.publish(batch)
    advance(node, PASS_MS)
    status = node.replica.status()
    assert status.counters["recounts"]
    assert status.entry_counts is None
    assert "row-corrupt" in node.event_names()
