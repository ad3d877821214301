"""The history stays within its limits, and a purge reaches every copy."""

import pytest

from kvgossip.node.history import retention as cleanup
from kvgossip.node.write_path.operations import Purge, Touch
from tests.node.history.recorded import change, cluster, keep, read, shown, stored
from tests.node.manual_replica import Hand, kv, mv, roots, run, with_tuning

KEY = kv("a")


def holds(hand, secret):
    return any(secret in value.body for value in stored(hand, KEY))


@pytest.mark.long
def test_a_key_shows_its_limit_of_versions_and_stores_at_most_a_quarter_more():
    hand = Hand()
    keep(hand, versions=8)
    run([hand], 100)
    for number in range(200):
        hand.write(KEY, b"%d" % number)
        run([hand], cleanup.STEP_MS)
        assert len(stored(hand, KEY)) <= 10
        assert [int(body) for body, _ in shown(hand, KEY)] == [*range(number, -1, -1)][:8]


def test_a_lower_limit_applies_to_keys_that_are_not_written_again():
    hand = Hand()
    keep(hand)
    for number in range(90):
        hand.write(KEY, b"%d" % number)
    keep(hand, versions=3)
    run([hand], 100)
    assert len(stored(hand, KEY)) == 3


def test_the_limit_never_removes_a_current_sibling():
    hand, key = Hand(), mv("a")
    keep(hand, b"\2", versions=2)
    hand.write(key, b"kept")
    context = None
    for number in range(5):
        context = hand.write(key, b"%d" % number, context=context).context
    run([hand], 100)
    assert shown(hand, key) == [(b"4", "current"), (b"3", "replaced"), (b"kept", "current")]
    assert read(hand, key)[2].record.node == "n1"


@pytest.mark.long
def test_after_the_retention_period_every_row_of_the_history_is_gone():
    tuning = with_tuning(frontier_interval_ms=2_000, expired_kept_ms=10_000)
    one, two = hands = cluster(tuning=tuning, keep_ms=5_000)
    for hand, body in ((one, b"1"), (two, b"lost"), (one, b"2"), (one, b"3")):
        hand.write(KEY, body)
        run(hands, 10, cut=hands)
    one.write(kv("deleted"), b"1")
    one.write(kv("deleted"), None)
    run(hands, 90_000)
    assert [hand.replica.status().entry_count for hand in hands] == [3, 3]  # the key, its record, the policy
    keep(two, keep_ms=0)
    run(hands, 90_000)
    assert [hand.replica.status().entry_count for hand in hands] == [1, 1]


def test_the_periodic_walk_does_what_a_restart_has_dropped():
    hand = Hand(tuning=with_tuning(history_walk_interval_ms=5_000))
    keep(hand)
    hand.write(KEY, b"secret")
    change(hand, Purge(KEY))
    hand = hand.crashed(start=2)
    assert holds(hand, b"secret")
    assert shown(hand, KEY) == [(b"", "current")]
    run([hand], 11_000)
    assert not holds(hand, b"secret")


def test_a_purge_blanks_records_that_arrive_later_and_keeps_authors_and_later_versions():
    one, two = hands = cluster()
    one.write(KEY, b"secret 1", account="ada")
    two.write(KEY, b"secret 2", account="bob")
    run(hands, 10, cut=hands)
    change(one, Purge(KEY))
    run(hands, 20_000)
    assert one.bodies(KEY) == two.bodies(KEY) != []
    one.write(KEY, b"new")
    run(hands, 1_000)
    assert len(roots(hands)) == 1
    for hand in hands:
        assert not holds(hand, b"secret")
        assert {(v.record.account, v.record.is_purged) for v in read(hand, KEY)} == {
            *(("", False), ("ada", True), ("bob", True))
        }


def test_a_late_record_that_is_made_after_a_purge_never_has_the_value():
    hand = Hand()
    hand.write(KEY, b"secret")
    keep(hand)
    change(hand, Purge(KEY))
    hand.write(KEY, b"new")
    assert not holds(hand, b"secret")
    assert shown(hand, KEY) == [(b"new", "current"), (b"", "replaced")]


def test_a_touch_after_a_purge_does_not_bring_the_value_into_the_history():
    hand = Hand()
    keep(hand)
    hand.write(KEY, b"secret")
    change(hand, Purge(KEY))
    change(hand, Touch(KEY, hand.now.wall_ms + 60_000))
    assert {body for body, _ in shown(hand, KEY)} == {b""}
    hand.write(KEY, None)
    run([hand], 100)
    assert not holds(hand, b"secret")


def test_a_reader_does_not_walk_over_the_tombstones_of_trimmed_records(monkeypatch):
    hand = Hand()
    keep(hand, versions=1)
    for _ in range(300):
        hand.write(KEY, b"1")
    run([hand], 1_000)
    scans, scan = [], hand.store.scan
    monkeypatch.setattr(hand.store, "scan", lambda *args, **kwargs: scans.append(1) or scan(*args, **kwargs))
    assert len(read(hand, KEY)) == len(scans) == 1


def test_what_overflows_the_queue_is_left_to_an_early_walk(monkeypatch):
    monkeypatch.setattr(cleanup, "QUEUE_MAX", 2)
    hand, keys = Hand(), [kv(f"k{number}") for number in range(6)]
    keep(hand, versions=1)
    run([hand], 100)
    for key in keys * 2:
        hand.write(key, b"1")
    hand.replica.check_invariants()
    run([hand], 1_000)
    assert max(len(stored(hand, key)) for key in keys) == 2
    run([hand], cleanup.FIRST_WALK_MS)
    assert [len(stored(hand, key)) for key in keys] == [1] * 6


def test_reading_one_history_reads_no_row_of_another_key(monkeypatch):
    hand = Hand()
    keep(hand)
    for name in [f"{letter}{number}" for letter in "Aab" for number in range(100)] + ["a"] * 3:
        hand.write(kv(name), b"1")
    scanned, scan = [], hand.store.scan

    def counting(*args, **kwargs):
        rows = scan(*args, **kwargs)
        scanned.extend(rows)
        return rows

    monkeypatch.setattr(hand.store, "scan", counting)
    assert len(read(hand, KEY)) == len(scanned) == 3
