"""The history stays within its limits, and a purge reaches every copy."""

import pytest

from kvgossip.replica.history import retention
from kvgossip.replica.writes.operations import Purge, Touch
from tests.replica.history.recorded import cluster, read_history, set_policy, stored_records, version_states
from tests.replica.manual_replica import ManualReplica, kv, mv, roots, run, with_tuning

KEY = kv("a")


def has_on_disk(node, secret):
    return any(secret in value.body for value in stored_records(node, KEY))


@pytest.mark.slow
def test_key_returns_its_version_limit_and_stores_at_most_a_quarter_more():
    node = ManualReplica()
    set_policy(node, versions=8)
    run([node], 100)
    for number in range(200):
        node.write(KEY, b"%d" % number)
        run([node], retention.STEP_MS)
        assert len(stored_records(node, KEY)) <= 10
        assert [int(body) for body, _ in version_states(node, KEY)] == [*range(number, -1, -1)][:8]


def test_a_lower_limit_applies_to_keys_that_are_not_written_again():
    node = ManualReplica()
    set_policy(node)
    for number in range(90):
        node.write(KEY, b"%d" % number)
    set_policy(node, versions=3)
    run([node], 100)
    assert len(stored_records(node, KEY)) == 3


def test_the_limit_never_removes_a_current_sibling():
    node, key = ManualReplica(), mv("a")
    set_policy(node, b"\2", versions=2)
    node.write(key, b"kept")
    context = None
    for number in range(5):
        context = node.write(key, b"%d" % number, context=context).context
    run([node], 100)
    assert version_states(node, key) == [(b"4", "current"), (b"3", "replaced"), (b"kept", "current")]
    assert read_history(node, key)[2].record.node == "n1"


@pytest.mark.slow
def test_after_the_retention_period_every_row_of_the_history_is_gone():
    tuning = with_tuning(frontier_interval_ms=2_000, expired_kept_ms=10_000)
    n1, n2 = nodes = cluster(tuning=tuning, keep_ms=5_000)
    for node, body in ((n1, b"1"), (n2, b"lost"), (n1, b"2"), (n1, b"3")):
        node.write(KEY, body)
        run(nodes, 10, partitioned=nodes)
    n1.write(kv("deleted"), b"1")
    n1.write(kv("deleted"), None)
    run(nodes, 90_000)
    assert [node.replica.status().entry_count for node in nodes] == [3, 3]  # the key, its record, the policy
    set_policy(n2, keep_ms=0)
    run(nodes, 90_000)
    assert [node.replica.status().entry_count for node in nodes] == [1, 1]


def test_periodic_scan_finishes_a_purge_interrupted_by_a_restart():
    node = ManualReplica(tuning=with_tuning(history_walk_interval_ms=5_000))
    set_policy(node)
    node.write(KEY, b"secret")
    node.apply(Purge(KEY))
    node = node.crash_and_restart(start=2)
    assert has_on_disk(node, b"secret")
    assert version_states(node, KEY) == [(b"", "current")]
    run([node], 11_000)
    assert not has_on_disk(node, b"secret")


def test_a_purge_blanks_records_that_arrive_later_and_keeps_authors_and_later_versions():
    n1, n2 = nodes = cluster()
    n1.write(KEY, b"secret 1", account="ada")
    n2.write(KEY, b"secret 2", account="bob")
    run(nodes, 10, partitioned=nodes)
    n1.apply(Purge(KEY))
    run(nodes, 20_000)
    assert n1.bodies(KEY) == n2.bodies(KEY) != []
    n1.write(KEY, b"new")
    run(nodes, 1_000)
    assert len(roots(nodes)) == 1
    for node in nodes:
        assert not has_on_disk(node, b"secret")
        assert {(v.record.account, v.record.is_purged) for v in read_history(node, KEY)} == {
            *(("", False), ("ada", True), ("bob", True))
        }


def test_record_backfilled_after_a_purge_has_no_value():
    node = ManualReplica()
    node.write(KEY, b"secret")
    set_policy(node)
    node.apply(Purge(KEY))
    node.write(KEY, b"new")
    assert not has_on_disk(node, b"secret")
    assert version_states(node, KEY) == [(b"new", "current"), (b"", "replaced")]


def test_a_touch_after_a_purge_does_not_bring_the_value_into_the_history():
    node = ManualReplica()
    set_policy(node)
    node.write(KEY, b"secret")
    node.apply(Purge(KEY))
    node.apply(Touch(KEY, node.now.wall_ms + 60_000))
    assert {body for body, _ in version_states(node, KEY)} == {b""}
    node.write(KEY, None)
    run([node], 100)
    assert not has_on_disk(node, b"secret")


def test_reader_does_not_scan_the_tombstones_of_trimmed_records(monkeypatch):
    node = ManualReplica()
    set_policy(node, versions=1)
    for number in range(300):
        node.write(KEY, b"%d" % number)
    run([node], 1_000)
    scans, scan = [], node.store.scan
    monkeypatch.setattr(node.store, "scan", lambda *args, **kwargs: scans.append(1) or scan(*args, **kwargs))
    assert len(read_history(node, KEY)) == len(scans) == 1


def test_queue_overflow_schedules_an_early_scan(monkeypatch):
    monkeypatch.setattr(retention, "QUEUE_MAX", 2)
    node, keys = ManualReplica(), [kv(f"k{number}") for number in range(6)]
    set_policy(node, versions=1)
    run([node], 100)
    for number, key in enumerate(keys * 2):
        node.write(key, b"%d" % number)
    node.replica.check_invariants()
    run([node], 1_000)
    assert max(len(stored_records(node, key)) for key in keys) == 2
    run([node], retention.FIRST_SCAN_MS)
    assert [len(stored_records(node, key)) for key in keys] == [1] * 6


def test_reading_one_history_reads_no_row_of_another_key(monkeypatch):
    node = ManualReplica()
    set_policy(node)
    for name in [f"{letter}{number}" for letter in "Aab" for number in range(100)] + ["a"] * 3:
        node.write(kv(name), b"1")
    scanned, scan = [], node.store.scan

    def recording_scan(*args, **kwargs):
        rows = scan(*args, **kwargs)
        scanned.extend(rows)
        return rows

    monkeypatch.setattr(node.store, "scan", recording_scan)
    assert len(read_history(node, KEY)) == len(scanned) == 3
