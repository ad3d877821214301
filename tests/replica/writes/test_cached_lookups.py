"""The collection filter and the decoded rows of a transaction agree with the stored and staged rows."""

from collections import Counter
from random import Random

import pytest

from kvgossip.errors import CommitRefusedError, CorruptRowError
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import COLLECTIONS, Key, Kind, element_bounds, make_element_key, make_key
from kvgossip.replica.writes import collection_filter
from kvgossip.replica.writes.operations import Increment, Touch, Write
from tests.replica.manual_replica import ManualReplica, kv, run, with_tuning
from tests.suites import cases

NAMES = [b"n", b"n\x01", b"n1", *(b"name%d" % number for number in range(12))]
STRINGS = [kv(f"s{number}") for number in range(3)]


def element(kind, name, member=b"m"):
    return make_element_key(make_key(kind, name), member)


def random_change(rng, wall_ms):
    kind, name, string = rng.choice(COLLECTIONS), rng.choice(NAMES), rng.choice(STRINGS)
    key, soon_ms = element(kind, name, rng.choice([b"a", b"b\0c", b"d"])), wall_ms + 500
    return rng.choice(
        [
            *[Write(key, Value(b"", expires_ms=rng.choice([0, soon_ms, soon_ms])))] * 4,
            Write(key, None),
            Touch(make_key(kind, name), soon_ms),
            Write(string, rng.choice([None, Value(b"7"), Value(b"text", expires_ms=soon_ms)])),
            Increment(string, 1),
            Touch(string, soon_ms),
        ]
    )


def check(transaction, events):
    """Compare with scans, which use neither the filter nor the decoded rows."""

    def first_row(start, end):
        return transaction.rows.scan_bytes(start, Key(end), rows_max=1, bytes_max=1)

    for name in NAMES:
        kinds = transaction.collection_filter.possible_kinds(name)
        for kind in COLLECTIONS:
            collection = make_key(kind, name)
            if first_row(collection, element_bounds(collection)[1]):
                assert kind in kinds, "a false negative"
                events["found"] += 1
            elif kind not in kinds:
                events["ruled out"] += 1
    # The same key comes first and last, so that the row that was read last is read again after each event.
    for key in (*STRINGS, STRINGS[0]):
        entries = [decode_entry(key, data) for _, data in first_row(key, key + b"\0")]
        assert [transaction.rows.get(key)] == (entries or [None])


def play(seed):
    rng, events = Random(seed), Counter()
    tuning = with_tuning(expired_kept_ms=500, frontier_interval_ms=1_000, exchange_interval_ms=1_000)
    node, peer = (ManualReplica(name, seeds=["a"], tuning=tuning) for name in "ab")
    run([node, peer], 3_000)
    for step in range(60):
        peer.submit([random_change(rng, peer.now.wall_ms) for _ in range(2)])
        transaction = node.replica.begin_transaction(node.now)
        check(transaction, events)
        transaction.savepoints.set_savepoint()
        transaction.write([random_change(rng, node.now.wall_ms) for _ in range(3)])
        check(transaction, events)
        event = rng.choice(["run", "run", "run", "in flight", "rollback", "failure", "restart"])
        events[event] += 1
        while event == "rollback" and not transaction.savepoints.roll_back_some():
            pass
        transaction.savepoints.release_savepoint()
        check(transaction, events)
        node.replica.end_transaction(transaction, node.now)
        node.perform_effects()
        if event == "failure" and node.commits:
            node.fail_commit(CommitRefusedError("no"))
        elif event == "restart":
            node = node.crash_and_restart(start=2 + step, seeds=["b"])
        elif event == "run":
            before = {row.key for row in node.store.scan(Key(b"\3"), None, rows_max=999, bytes_max=1 << 20)}
            run([node, peer], rng.choice([20, 4_000]))
            events["collected"] += sum(node.store.get(key) is None for key in before)
    return events


@pytest.mark.slow
@cases("seed", range(3), ci=2)
def test_lookups_agree_with_scans_among_merges_failures_gc_and_restarts(seed, monkeypatch):
    monkeypatch.setattr(collection_filter, "SIZE_BYTES", 16)
    monkeypatch.setattr(collection_filter, "REBUILD_BITS_MIN", 2)
    monkeypatch.setattr(collection_filter, "STEP_ROWS", 1 + seed)
    events = +play(seed)
    assert set(events) >= {"found", "ruled out", "collected", "in flight", "rollback", "failure", "restart"}


def look_up(node, name, *, times):
    """Return the last of several results, each of which advances a build."""
    lookup = node.replica.group_commit.collection_filter.possible_kinds
    return [lookup(name) for _ in range(times)][-1]


def test_a_rebuild_forgets_names_without_rows_and_keeps_staged_ones(monkeypatch):
    monkeypatch.setattr(collection_filter, "REBUILD_BITS_MIN", 2)
    node = ManualReplica()
    assert look_up(node, b"lost", times=1) == ()
    node.put(element(Kind.MAP, b"lost"), b"v")
    node.replica.handle_commit_failed(node.commits.pop(), CommitRefusedError("no"), node.now)
    assert look_up(node, b"lost", times=1) == (Kind.MAP,)
    node.put(element(Kind.SET, b"staged"), b"")
    assert look_up(node, b"lost", times=1) == ()
    assert look_up(node, b"staged", times=1) == (Kind.SET,)


def test_a_build_skips_the_elements_of_a_large_collection():
    node = ManualReplica()
    node.apply_all([Write(element(Kind.SET, b"s", b"%d" % n), Value(b"")) for n in range(200)])
    assert look_up(node, b"other", times=2) == ()


def test_an_unreadable_row_rules_nothing_out_and_fails_no_lookup(monkeypatch):
    def fail(*_arguments, **_limits):
        raise CorruptRowError("unreadable")

    node = ManualReplica()
    node.write(element(Kind.MAP, b"m"), b"v")
    with monkeypatch.context() as patch:
        patch.setattr(node.store, "scan", fail)
        assert set(look_up(node, b"other", times=3)) == set(COLLECTIONS)
    assert look_up(node, b"other", times=2) == ()
    assert look_up(node, b"m", times=1) == (Kind.MAP,)
