"""A wait for data that may never end names its remedy, and a wait that will end does not."""

import pytest

from kvgossip.replica.bootstrap.bootstrap_peers import DISCOVERY_MS, SOURCE_TIMEOUT_MS
from kvgossip.replica.bootstrap.phases import Bootstrap
from tests.replica.bootstrap.scenarios import logged_remedies, restore_backup
from tests.replica.manual_replica import ManualReplica, kv, run


@pytest.fixture
def source():
    node = ManualReplica("n1")
    node.write(kv("a"), b"1")
    run([node], 100)
    return node


@pytest.fixture
def restored(source):
    return ManualReplica(
        "n3", store=restore_backup(source.store, lists_members=False), seeds=("n1",), start=3
    )


def test_silent_seeds_are_awaited_until_an_operator_decides(restored):
    run([restored], DISCOVERY_MS // 2)
    assert not restored.replica.bootstrap.may_skip_wait, "a seed may still respond"
    run([restored], 2 * SOURCE_TIMEOUT_MS)
    assert restored.replica.bootstrap.is_unready
    assert restored.replica.bootstrap.may_skip_wait
    (logged,) = logged_remedies(restored)
    assert restored.replica.bootstrap.remedy in logged
    restored.replica.declare_complete(restored.now)
    run([restored], 100)
    assert restored.replica.bootstrap.remedy is None
    assert not restored.crash_and_restart(start=4).replica.bootstrap.is_unready


def test_a_rejection_changes_the_remedy(restored):
    run([restored], 2 * DISCOVERY_MS)
    restored.replica.bootstrap.handle_rejected(restored.now.monotonic_ms)
    run([restored], 6 * DISCOVERY_MS)
    assert ["--secret-file" in text for text in logged_remedies(restored)] == [False, True]
    assert restored.replica.bootstrap.may_skip_wait


def test_a_seed_that_appears_withdraws_the_remedy(source, restored, monkeypatch):
    monkeypatch.setattr(Bootstrap, "handle_synced", lambda *_: None)
    run([restored], 2 * DISCOVERY_MS)
    assert restored.replica.bootstrap.may_skip_wait
    run([source, restored], 2 * SOURCE_TIMEOUT_MS)
    assert restored.replica.bootstrap.is_restoring
    assert restored.replica.bootstrap.remedy is None
    assert not restored.replica.bootstrap.may_skip_wait


def test_a_peer_without_a_complete_copy_does_not_end_the_wait(restored):
    empty = ManualReplica("n4", seeds=("n3",), start=4)
    run([restored, empty], SOURCE_TIMEOUT_MS // 2)
    assert empty.replica.bootstrap.remedy is None
    run([restored, empty], SOURCE_TIMEOUT_MS)
    assert restored.replica.bootstrap.may_skip_wait
    for node in restored, empty:
        assert node.replica.bootstrap.remedy in logged_remedies(node)[-1]


def test_a_new_node_names_a_remedy_only_if_it_misses_a_seed(source):
    alone = ManualReplica("n2", seeds=("n1",), start=2)
    run([alone], 2 * DISCOVERY_MS)
    assert not logged_remedies(alone), "the seed may be about to start"
    for node in alone, source:
        run([node], 2 * SOURCE_TIMEOUT_MS)
    (logged,) = logged_remedies(alone)
    assert alone.replica.bootstrap.remedy in logged
    assert source.replica.bootstrap.remedy is None
    assert not logged_remedies(source)
