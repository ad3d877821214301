"""A node with many rows adopts another digest seed through a commit, and keeps responding meanwhile."""

import pytest

from kvgossip.errors import StoreFullError
from kvgossip.model.crdt.value import Value
from kvgossip.replica.interface.results import Rejected, Written
from kvgossip.replica.membership.local_cluster import INLINE_REHASH_ROWS_MAX
from kvgossip.replica.writes.operations import Write
from kvgossip.store.memory import MemoryStore
from tests.replica.manual_replica import SECRET, WALL_MS, ManualReplica, kv, roots, run

OTHER_SEED = 4_711


def join(row_count: int = INLINE_REHASH_ROWS_MAX + 1) -> tuple[ManualReplica, ManualReplica]:
    """Run a join until the younger node has adopted the seed, or has handed a rehash to its disk."""
    old = ManualReplica("old")
    old.write(kv("old"), b"1")
    young = ManualReplica("young", store=MemoryStore(OTHER_SEED), start=2, wall_ms=WALL_MS + 1_000)
    young.apply_all([Write(kv(f"k{n}"), Value(b"v")) for n in range(row_count)])
    young.replica.join(old.address, young.now)
    young.perform_effects()
    for _ in range(10):
        for sender, receiver in ((young, old), (old, young)):
            sender.commit()
            for message in sender.take_messages():
                receiver.receive(sender, message)
            if young.store.digest_seed != OTHER_SEED or any(batch.digest_seed for batch in young.commits):
                return old, young
    raise AssertionError("no adoption began")


def assert_merged(old: ManualReplica, young: ManualReplica) -> None:
    run([old, young], 8_000)
    assert len(roots([old, young])) == 1
    assert (young.bodies(kv("old")), old.bodies(kv("k1"))) == ([b"1"], [b"v"])
    young.store.check_invariants()
    young.replica.check_invariants()


def test_small_store_is_rehashed_at_once() -> None:
    old, young = join(row_count=2)
    assert young.store.digest_seed == SECRET.digest_seed
    assert_merged(old, young)


def test_node_serves_reads_and_queues_writes_during_a_rehash() -> None:
    old, young = join()
    assert young.store.digest_seed == OTHER_SEED
    ticket = young.put(kv("k0"), b"meanwhile")
    young.advance(3_000)
    assert young.bodies(kv("k0")) == [b"v"]
    young.replica.check_invariants()
    assert_merged(old, young)
    assert isinstance(young.results[ticket], Written)
    assert old.bodies(kv("k0")) == [b"meanwhile"]


def test_rehash_that_outlasts_the_commit_timeout_is_named_in_rejections() -> None:
    old, young = join()
    young.replica.handle_commit_stalled(young.now)
    rejection = young.results[young.put(kv("k0"), b"late")]
    assert isinstance(rejection, Rejected)
    assert "recomputing its digests" in rejection.detail
    assert_merged(old, young)


@pytest.mark.parametrize("is_written", [False, True])
def test_crash_during_a_rehash_loses_nothing(is_written: bool) -> None:
    old, young = join()
    if is_written:
        young.store.write(young.commits[0])
    young = young.crash_and_restart(start=3)
    young.replica.join(old.address, young.now)
    assert_merged(old, young)


def test_refused_rehash_abandons_the_adoption_and_writes_resume() -> None:
    _, young = join()
    young.fail_commit(StoreFullError("full"))
    assert "cluster-not-joined" in young.event_names()
    young.write(kv("k0"), b"later")
    assert young.store.digest_seed == OTHER_SEED
    young.store.check_invariants()
