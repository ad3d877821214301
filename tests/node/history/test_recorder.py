"""What a write records, and what the history then says about conflicts."""

from dataclasses import replace

import pytest

from kvgossip.config import KEY_BYTES_MAX, VALUE_BYTES_MAX
from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.record import Source
from kvgossip.model.ids import Kind
from kvgossip.node.history.reader import read_value
from kvgossip.node.interface.results import Refusal
from kvgossip.node.write_path.operations import Add, Purge, Touch, Write
from tests.node.history.recorded import HOUR_MS, change, cluster, keep, read, shown, stored
from tests.node.manual_replica import Hand, kv, mv, roots, run, with_tuning

KEY = kv("config/db")


@pytest.fixture
def hand():
    hand = Hand()
    keep(hand, b"\1config/")
    return hand


def test_history_is_off_by_default_and_leaves_the_directory_as_it_is():
    hand = Hand()
    hand.write(KEY, b"1")
    assert hand.replica.status().entry_count == 1
    assert hand.store.get_meta("history") is None


def test_a_record_shares_the_commit_of_its_write_and_names_its_author_and_parent(hand):
    first = hand.write(KEY, b"1")
    hand.put(KEY, b"2", account="ada")
    (batch,) = hand.commits
    assert sorted(row.key[0] for row in batch.changes) == [Kind.KV, Kind.RECORD, Kind.RECORD]
    hand.commit()
    record = read(hand, KEY)[0].record
    assert (record.account, record.node, [one.id.dot for one in record.parents]) == ("ada", "n1", [first.dot])
    assert shown(hand, KEY) == [(b"2", "current"), (b"1", "replaced")]


def test_the_longest_prefix_wins_and_can_be_switched_off(hand):
    keep(hand, b"\1config/secret/", 0)
    keep(hand, b"\1config/secret/shared/")
    hand = hand.crashed(start=2)
    keys = [kv("other"), mv("config/a"), kv("config/secret/a"), kv("config/secret/shared/a"), kv("config/a")]
    for key in keys:
        hand.write(key, b"1")
    assert [len(stored(hand, key)) for key in keys] == [0, 0, 0, 1, 1]


def test_the_first_delete_records_the_value_that_was_there_before():
    hand = Hand()
    value = Value(b"old", "text/plain", hand.now.wall_ms + 5 * HOUR_MS)
    change(hand, Write(KEY, value))
    keep(hand)
    hand.write(KEY, None)
    record = read(hand, KEY)[1].record
    assert (record.value, record.source, record.node) == (value, Source.LATE, "")


def test_retention_counts_from_when_a_version_stopped_being_current(hand):
    hand.write(KEY, b"1")
    assert [value.expires_ms for value in stored(hand, KEY)] == [0]
    hand.ms += 5 * HOUR_MS
    deleted = hand.write(KEY, None)
    assert [value.expires_ms for value in stored(hand, KEY)] == [stamp_ms(deleted.stamp) + HOUR_MS] * 2
    change(hand, Write(kv("config/ttl"), Value(b"1", "", hand.now.wall_ms + 7)))
    assert stored(hand, kv("config/ttl"))[0].expires_ms == hand.now.wall_ms + 7 + HOUR_MS


def test_increments_and_touches_are_recorded_only_by_the_write_that_replaces_them(hand):
    hand.write(KEY, b"5")
    expires_ms = hand.now.wall_ms + 60_000
    for one in (Add(KEY, 2), Add(KEY, 3), Touch(KEY, expires_ms)):
        change(hand, one)
    assert len(stored(hand, KEY)) == 1
    assert shown(hand, KEY) == [(b"10", "current"), (b"5", "replaced")]
    hand.write(KEY, None)
    assert shown(hand, KEY) == [(None, "current"), (b"10", "replaced"), (b"5", "replaced")]
    assert read(hand, KEY)[1].record.value.expires_ms == expires_ms


def test_an_mv_write_replaces_only_the_siblings_that_its_client_has_seen():
    hand, key = Hand(), mv("a")
    keep(hand, b"\2")
    first = hand.write(key, b"1")
    hand.write(key, b"2")
    hand.write(key, b"2")  # a repeat is no write
    hand.write(key, b"3", context=first.context)
    assert shown(hand, key) == [(b"3", "current"), (b"2", "current"), (b"1", "replaced")]
    assert [bool(value.expires_ms) for value in stored(hand, key)] == [True, False, False]


def test_the_records_of_a_key_are_apart_from_those_of_longer_keys(hand):
    keys = [kv("config/a"), kv("config/a\0"), kv("config/a\U0010ffff")]
    for key in keys:
        hand.write(key, key)
    assert [shown(hand, key) for key in keys] == [[(key, "current")] for key in keys]


def test_the_record_of_the_longest_key_and_the_largest_value_replicates():
    one, two = hands = cluster()
    key, body = kv("ü" * (KEY_BYTES_MAX // 2)), bytes(range(256)) * (VALUE_BYTES_MAX // 256)
    change(one, Write(key, Value(body, "a/" + "b" * 253), account="c" * 200))
    one.write(key, None)
    run(hands, 3_000)
    assert len(roots(hands)) == 1
    assert read_value(two.replica, key, read(two, key)[1], two.now.wall_ms).body == body


def test_on_a_full_disk_a_delete_works_and_says_that_it_is_not_recorded(hand):
    hand.write(KEY, b"1")
    hand.store.why_full = "no room"
    assert hand.write(KEY, None).is_unrecorded
    assert (hand.bodies(KEY), len(stored(hand, KEY))) == ([], 1)
    assert [event.name for event in hand.events if "unrecorded" in event.name] == ["write-unrecorded"]
    assert change(hand, Purge(KEY)).reason is Refusal.DISK_FULL
    assert keep(hand, b"\1config/", 0).dot
    assert not hand.replica.history_policies.prefixes


def test_history_is_refused_by_name_while_a_member_does_not_know_it():
    one, two = hands = [Hand("n0"), Hand("n1", seeds=["n0"])]
    table = two.replica._peers.membership.table
    table.set_me(replace(table.me, features=5))
    run(hands, 3_000)
    for refused in (keep(one), change(one, Purge(KEY))):
        assert refused.reason is Refusal.OLD_MEMBER
        assert "member n1 " in refused.detail


def partitioned(hands, *writes):
    """Make each (node, body) while the nodes are cut off from each other, and heal."""
    for hand, body in writes:
        hand.write(KEY, body)
        run(hands, 10, cut=hands)
    run(hands, 12_000)
    assert len(roots(hands)) == 1


def test_only_the_last_write_of_the_losing_side_has_lost_and_it_stays_so():
    one, two = hands = cluster()
    partitioned(hands, (one, b"base"))
    partitioned(hands, (one, b"a1"), (two, b"b1"), (one, b"a2"), (two, b"b2"))
    partitioned(hands, (one, b"a2"))
    states = [(b"a2", "current"), (b"b2", "replaced"), (b"a2", "lost")]
    states += [(b"b1", "replaced"), (b"a1", "replaced"), (b"base", "replaced")]
    assert shown(one, KEY) == shown(two, KEY) == states
    assert read(one, KEY)[2].lost_to == read(one, KEY)[1].record.id.dot
    assert [bool(value.expires_ms) for value in stored(one, KEY)] == [True] * 5 + [False]


@pytest.mark.parametrize(
    ("loser", "winner", "state"),
    [(b"1", b"1", "replaced"), (None, None, "replaced"), (None, b"1", "lost"), (b"1", None, "lost")],
)
def test_concurrent_writes_of_the_same_bytes_lose_nothing(loser, winner, state):
    one, two = hands = cluster()
    partitioned(hands, (one, loser), (two, winner))
    assert shown(one, KEY) == [(winner, "current"), (loser, state)]


def test_after_a_purge_nobody_can_tell_whether_concurrent_values_were_equal():
    one, two = hands = cluster()
    partitioned(hands, (one, b"1"), (two, b"1"))
    change(one, Purge(KEY))
    assert shown(one, KEY) == [(b"", "current"), (b"", "unknown")]


def test_a_longer_retention_period_does_not_vouch_for_the_time_before_it(hand):
    at_ms = hand.now.wall_ms + 5
    hand.ms += 10
    keep(hand, b"\1config/", 24 * HOUR_MS)
    policy = hand.replica.history_policies.find(KEY)
    assert policy.is_complete(at_ms, at_ms + HOUR_MS)
    assert not policy.is_complete(at_ms, at_ms + 2 * HOUR_MS)
    assert policy.is_complete(at_ms + 5, at_ms + 2 * HOUR_MS)


def test_a_write_before_a_gap_is_unknown_and_never_lost(hand):
    hand.write(KEY, b"1")
    keep(hand, b"\1config/", 0)
    hand.write(KEY, b"2")
    keep(hand, b"\1config/")
    hand.write(KEY, b"3")
    assert shown(hand, KEY) == [(b"3", "current"), (b"2", "replaced"), (b"1", "unknown")]


def test_a_delete_whose_tombstone_is_collected_is_still_the_parent_of_the_next_write():
    one, two = hands = cluster(tuning=with_tuning(frontier_interval_ms=2_000))
    one.write(KEY, b"1")
    one.write(KEY, None)
    run(hands, 20_000)
    assert two.replica.get(KEY) is None
    assert shown(two, KEY) == [(None, "current"), (b"1", "replaced")]
    two.write(KEY, b"2")
    assert shown(two, KEY) == [(b"2", "current"), (None, "replaced"), (b"1", "replaced")]


def test_the_retention_of_a_value_that_has_expired_counts_from_its_expiry(hand):
    expires_ms = hand.now.wall_ms + 10_000
    change(hand, Write(KEY, Value(b"1", "", expires_ms)))
    while hand.replica.get(KEY).value is not None:
        run([hand], 100)
    hand.write(KEY, b"2")
    assert [value.expires_ms for value in stored(hand, KEY)] == [expires_ms + HOUR_MS, 0]


def test_after_an_extension_the_history_is_complete_only_as_far_as_the_shorter_period_reaches(hand):
    hand.ms += 5 * HOUR_MS
    extended_ms = hand.now.wall_ms
    keep(hand, b"\1config/", 10 * HOUR_MS)
    policy = hand.replica.history_policies.find(KEY)
    found = [policy.complete_since_ms(extended_ms + hours * HOUR_MS) for hours in (0, 3, 12)]
    assert found == [extended_ms - HOUR_MS, extended_ms, extended_ms + 2 * HOUR_MS]


def test_writes_that_were_collected_while_history_was_off_make_no_version_look_lost():
    one, two = hands = cluster(tuning=with_tuning(frontier_interval_ms=2_000))
    one.write(KEY, b"1")
    run(hands, 10, cut=hands)
    two.write(KEY, b"2")
    keep(one, keep_ms=0)
    run(hands, 10, cut=hands)
    one.write(KEY, None)  # replaces the first value, and wins over the second
    run(hands, 20_000)
    assert one.replica.get(KEY) is None
    keep(one)
    one.write(KEY, b"3")
    assert dict(shown(one, KEY))[b"1"] == "unknown"
