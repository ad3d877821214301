"""The history records that writes create, and how the history reports conflicts."""

import pytest

from kvgossip.config import KEY_BYTES_MAX, VALUE_BYTES_MAX
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.record import Source
from kvgossip.model.ids import Kind
from kvgossip.replica.history.reader import read_value
from kvgossip.replica.interface.results import RejectReason
from kvgossip.replica.writes.operations import Increment, Purge, Touch, Write
from tests.replica.history.recorded import (
    HOUR_MS,
    cluster,
    read_history,
    set_policy,
    stored_records,
    version_states,
)
from tests.replica.manual_replica import ManualReplica, kv, mv, roots, run, with_tuning

KEY = kv("config/db")


@pytest.fixture
def node():
    node = ManualReplica()
    set_policy(node, b"\1config/")
    return node


def test_history_is_off_by_default_and_writes_nothing():
    node = ManualReplica()
    node.write(KEY, b"1")
    assert node.replica.status().entry_count == 1
    assert node.store.get_meta("history") is None


def test_a_record_shares_the_commit_of_its_write_and_names_its_author_and_parent(node):
    first = node.write(KEY, b"1")
    node.put(KEY, b"2", account="ada")
    (batch,) = node.commits
    assert sorted(row.key[0] for row in batch.changes) == [Kind.KV, Kind.RECORD, Kind.RECORD]
    node.commit()
    record = read_history(node, KEY)[0].record
    assert (record.account, record.node, [parent.id.dot for parent in record.parents]) == (
        "ada",
        "n1",
        [first.dot],
    )
    assert version_states(node, KEY) == [(b"2", "current"), (b"1", "replaced")]


def test_the_longest_prefix_wins_and_can_be_switched_off(node):
    set_policy(node, b"\1config/secret/", 0)
    set_policy(node, b"\1config/secret/shared/")
    node = node.crash_and_restart(start=2)
    keys = [kv("other"), mv("config/a"), kv("config/secret/a"), kv("config/secret/shared/a"), kv("config/a")]
    for key in keys:
        node.write(key, b"1")
    assert [len(stored_records(node, key)) for key in keys] == [0, 0, 0, 1, 1]


def test_the_first_delete_records_the_value_that_was_there_before():
    node = ManualReplica()
    value = Value(b"old", "text/plain", node.now.wall_ms + 5 * HOUR_MS)
    node.apply(Write(KEY, value))
    set_policy(node)
    node.write(KEY, None)
    record = read_history(node, KEY)[1].record
    assert (record.value, record.source, record.node) == (value, Source.LATE, "")


def test_retention_counts_from_when_a_version_stopped_being_current(node):
    node.write(KEY, b"1")
    assert [value.expires_ms for value in stored_records(node, KEY)] == [0]
    node.ms += 5 * HOUR_MS
    deleted = node.write(KEY, None)
    assert [value.expires_ms for value in stored_records(node, KEY)] == [
        timestamp_ms(deleted.timestamp) + HOUR_MS
    ] * 2
    node.apply(Write(kv("config/ttl"), Value(b"1", "", node.now.wall_ms + 7)))
    assert stored_records(node, kv("config/ttl"))[0].expires_ms == node.now.wall_ms + 7 + HOUR_MS


def test_increments_and_renewals_are_recorded_only_by_the_write_that_replaces_them(node):
    node.apply(Write(KEY, Value(b"5", "", node.now.wall_ms + 59_000)))
    expires_ms = node.now.wall_ms + 60_000
    for operation in (Increment(KEY, 2), Increment(KEY, 3), Touch(KEY, expires_ms)):
        node.apply(operation)
    assert len(stored_records(node, KEY)) == 1
    assert version_states(node, KEY) == [(b"10", "current"), (b"5", "replaced")]
    node.write(KEY, None)
    assert version_states(node, KEY) == [(None, "current"), (b"10", "replaced"), (b"5", "replaced")]
    assert read_history(node, KEY)[1].record.value.expires_ms == expires_ms


def test_an_mv_write_replaces_only_the_siblings_that_its_client_has_seen():
    node, key = ManualReplica(), mv("a")
    set_policy(node, b"\2")
    first = node.write(key, b"1")
    node.write(key, b"2")
    node.write(key, b"2")  # a retry creates no new version
    node.write(key, b"3", context=first.context)
    assert version_states(node, key) == [(b"3", "current"), (b"2", "current"), (b"1", "replaced")]
    assert [bool(value.expires_ms) for value in stored_records(node, key)] == [True, False, False]


def test_records_of_a_key_are_separate_from_those_of_longer_keys(node):
    keys = [kv("config/a"), kv("config/a\0"), kv("config/a\U0010ffff")]
    for key in keys:
        node.write(key, key)
    assert [version_states(node, key) for key in keys] == [[(key, "current")] for key in keys]


def test_the_record_of_the_longest_key_and_the_largest_value_replicates():
    n1, n2 = nodes = cluster()
    key, body = kv("ü" * (KEY_BYTES_MAX // 2)), bytes(range(256)) * (VALUE_BYTES_MAX // 256)
    n1.apply(Write(key, Value(body, "a/" + "b" * 253), account="c" * 200))
    n1.write(key, None)
    run(nodes, 3_000)
    assert len(roots(nodes)) == 1
    assert read_value(n2.replica.rows, key, read_history(n2, key)[1], n2.now.wall_ms).body == body


def test_delete_on_a_full_disk_succeeds_and_is_flagged_as_unrecorded(node):
    node.write(KEY, b"1")
    node.store.full_reason = "no room"
    assert node.write(KEY, None).is_unrecorded
    assert (node.bodies(KEY), len(stored_records(node, KEY))) == ([], 1)
    assert [event.name for event in node.events if "unrecorded" in event.name] == ["write-unrecorded"]
    assert node.apply(Purge(KEY)).reason is RejectReason.DISK_FULL
    assert set_policy(node, b"\1config/", 0).dot
    assert not node.replica.policy_table.policies.prefixes


def write_during_partition(nodes, *writes):
    """Apply each (node, body) write during a network partition, then heal it."""
    for node, body in writes:
        node.write(KEY, body)
        run(nodes, 10, partitioned=nodes)
    run(nodes, 12_000)
    assert len(roots(nodes)) == 1


def test_only_the_last_write_of_the_losing_side_is_marked_as_lost():
    n1, n2 = nodes = cluster()
    write_during_partition(nodes, (n1, b"base"))
    write_during_partition(nodes, (n1, b"a1"), (n2, b"b1"), (n1, b"a2"), (n2, b"b2"))
    write_during_partition(nodes, (n1, b"a2"))
    states = [(b"a2", "current"), (b"b2", "replaced"), (b"a2", "lost")]
    states += [(b"b1", "replaced"), (b"a1", "replaced"), (b"base", "replaced")]
    assert version_states(n1, KEY) == version_states(n2, KEY) == states
    assert read_history(n1, KEY)[2].lost_to == read_history(n1, KEY)[1].record.id.dot
    assert [bool(value.expires_ms) for value in stored_records(n1, KEY)] == [True] * 5 + [False]


@pytest.mark.parametrize(
    ("loser", "winner", "state"),
    [(b"1", b"1", "replaced"), (None, None, "replaced"), (None, b"1", "lost"), (b"1", None, "lost")],
)
def test_concurrent_writes_of_the_same_bytes_lose_nothing(loser, winner, state):
    n1, n2 = nodes = cluster()
    write_during_partition(nodes, (n1, loser), (n2, winner))
    assert version_states(n1, KEY) == [(winner, "current"), (loser, state)]


def test_conflict_state_is_unknown_after_a_purge():
    n1, n2 = nodes = cluster()
    write_during_partition(nodes, (n1, b"1"), (n2, b"1"))
    n1.apply(Purge(KEY))
    assert version_states(n1, KEY) == [(b"", "current"), (b"", "unknown")]


def test_longer_retention_does_not_apply_retroactively(node):
    at_ms = node.now.wall_ms + 5
    node.ms += 10
    set_policy(node, b"\1config/", 24 * HOUR_MS)
    policy = node.replica.policy_table.policies.find(KEY)
    assert policy.complete_since_ms(at_ms + HOUR_MS) <= at_ms
    assert at_ms < policy.complete_since_ms(at_ms + 2 * HOUR_MS) <= at_ms + 5


def test_a_write_before_a_gap_is_unknown_and_never_lost(node):
    node.write(KEY, b"1")
    set_policy(node, b"\1config/", 0)
    node.write(KEY, b"2")
    set_policy(node, b"\1config/")
    node.write(KEY, b"3")
    assert version_states(node, KEY) == [(b"3", "current"), (b"2", "replaced"), (b"1", "unknown")]


def test_a_delete_whose_tombstone_is_collected_is_still_the_parent_of_the_next_write():
    n1, n2 = nodes = cluster(tuning=with_tuning(frontier_interval_ms=2_000))
    n1.write(KEY, b"1")
    n1.write(KEY, None)
    run(nodes, 20_000)
    assert n2.replica.rows.get(KEY) is None
    assert version_states(n2, KEY) == [(None, "current"), (b"1", "replaced")]
    n2.write(KEY, b"2")
    assert version_states(n2, KEY) == [(b"2", "current"), (None, "replaced"), (b"1", "replaced")]


@pytest.mark.parametrize("operation", [Write(KEY, Value(b"1")), Increment(KEY, 1)], ids=["put", "increment"])
def test_a_delete_that_gc_records_in_a_pending_commit_is_the_parent_of_the_next_write(operation):
    node = ManualReplica(tuning=with_tuning(frontier_interval_ms=2_000))
    node.write(KEY, b"0")
    delete = node.write(KEY, None)
    set_policy(node)
    staging = node.replica.group_commit
    while not staging.has_staged(KEY):
        node.commit()
        node.ms = max(node.ms + 1, node.replica.next_deadline_ms())
        node.replica.handle_timer(node.now)
        node.perform_effects()
    assert staging.find(KEY) is None
    node.apply_all([operation])
    newest = read_history(node, KEY)[0].record
    assert [parent.id.dot for parent in newest.parents] == [delete.dot]


def test_the_retention_of_a_value_that_has_expired_counts_from_its_expiry(node):
    expires_ms = node.now.wall_ms + 10_000
    node.apply(Write(KEY, Value(b"1", "", expires_ms)))
    while not node.replica.rows.get(KEY).is_tombstone:
        run([node], 100)
    node.write(KEY, b"2")
    assert [value.expires_ms for value in stored_records(node, KEY)] == [expires_ms + HOUR_MS, 0]


def test_after_an_extension_the_history_is_complete_only_as_far_as_the_shorter_period_reaches(node):
    node.ms += 5 * HOUR_MS
    extended_ms = node.now.wall_ms
    set_policy(node, b"\1config/", 10 * HOUR_MS)
    policy = node.replica.policy_table.policies.find(KEY)
    found = [policy.complete_since_ms(extended_ms + hours * HOUR_MS) for hours in (0, 3, 12)]
    assert found == [extended_ms - HOUR_MS, extended_ms, extended_ms + 2 * HOUR_MS]


def test_writes_that_were_collected_while_history_was_off_make_no_version_look_lost():
    n1, n2 = nodes = cluster(tuning=with_tuning(frontier_interval_ms=2_000))
    n1.write(KEY, b"1")
    run(nodes, 10, partitioned=nodes)
    n2.write(KEY, b"2")
    set_policy(n1, keep_ms=0)
    run(nodes, 10, partitioned=nodes)
    n1.write(KEY, None)  # replaces the first value, and wins over the second
    run(nodes, 20_000)
    assert n1.replica.rows.get(KEY) is None
    set_policy(n1)
    n1.write(KEY, b"3")
    assert dict(version_states(n1, KEY))[b"1"] == "unknown"
