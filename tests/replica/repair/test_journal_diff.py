"""The journals find recent changes without reading other rows, and a wrong journal costs only time."""

from collections import Counter
from dataclasses import replace
from functools import cache
from random import Random

import pytest
from msgspec import structs

from kvgossip.errors import RemoteError
from kvgossip.replica.flow_control.token_bucket import BandwidthLimit
from kvgossip.replica.repair import repair_phase
from kvgossip.replica.repair.hash_ranges import SINGLE_HASH_BITS, HashRange, pack_ranges
from kvgossip.replica.repair.initiator import ExchangePhase
from kvgossip.replica.repair.journal_diff import (
    CHILDREN_MAX,
    FIRST_DEPTH,
    SAMPLE_SIZE,
    SUMS_MAX,
    describe_changes,
    is_worth_comparing,
)
from kvgossip.store.memory import MemoryStore
from kvgossip.store.merkle_journal import JOURNAL_DEPTH, MerkleJournal
from kvgossip.wire import messages
from kvgossip.wire.messages import Compare, RangeChanges, RangeSums
from tests.replica.manual_replica import kv, with_tuning
from tests.replica.stores import (
    ExchangePeer,
    Wire,
    assert_converged,
    compares,
    decoded,
    repair,
    true_hash,
    write_numbered,
)
from tests.suites import cases

ROW_COUNT = 1_200
CHILD_COUNT = 12


@pytest.fixture(autouse=True)
def small_stores_use_journals(monkeypatch):
    monkeypatch.setattr(repair_phase, "is_worth_comparing", lambda **sizes: sizes["differing_children"] > 0)


@cache
def names():
    """Numbers whose keys are under the first few children of the root, so that each has many rows."""
    return [n for n in range(40_000) if true_hash(kv(f"k{n}")) >> 56 < CHILD_COUNT][:ROW_COUNT]


@cache
def original():
    side = ExchangePeer(1)
    write_numbered(side, names(), ms=1, body=b"old")
    return side


def equal_pair(**tuning):
    """Return two equal stores whose journals are empty, as after a restart."""
    sides = [ExchangePeer(n, store=original().store.copy(), tuning=with_tuning(**tuning)) for n in (1, 2)]
    for side in sides:
        side.clock = original().clock
    return sides


def entry_count(wire):
    return sum(len(getattr(message, "entries", ())) for message in decoded(wire))


def descents(wire):
    """The prefix lengths of the ranges that the initiator has described."""
    return Counter(each.bits for compare in compares(wire) for each in (*compare.children, *compare.rows))


def depths(wire):
    return [len(each.sums) // 4 - 1 for compare in compares(wire) for each in compare.sums]


@cases(("here", "there"), [(40, 40), (0, 900), (900, 0), (500, 500)], quick=2)
def test_each_entry_crosses_once_and_only_the_root_is_compared(here, there):
    a, b = equal_pair()
    write_numbered(a, names()[:here], ms=2, body=b"a")
    write_numbered(b, names()[here : here + there], ms=2, body=b"b")
    wire = repair(a, b)
    assert (entry_count(wire), descents(wire)) == (here + there, {0: 1})


def test_children_whose_responses_arrive_last_get_a_second_attempt_too():
    a, b = equal_pair(batch_bytes_max=280)  # four children per request
    write_numbered(a, names()[:900], ms=2, body=b"a")
    assert descents(repair(a, b)) == {0: 1}


def test_rows_read_follow_the_changes(monkeypatch):
    a, b = equal_pair()
    write_numbered(a, names()[:20], ms=2, body=b"a")
    write_numbered(b, names()[20:40], ms=2, body=b"b")
    rows_read, scan_ranges = [], MemoryStore.scan_ranges

    def counted(*args, **kwargs):
        found = scan_ranges(*args, **kwargs)
        rows_read.extend(row for rows in found for row in rows)
        return found

    monkeypatch.setattr(MemoryStore, "scan_ranges", counted)
    repair(a, b)
    assert len(rows_read) == 40


def test_only_the_newer_version_of_a_conflict_travels_and_shared_writes_do_not():
    a, b = equal_pair()
    write_numbered(a, names()[:10], ms=2, body=b"a")
    write_numbered(a, names()[10:20], ms=4, body=b"a")
    write_numbered(b, names()[:20], ms=3, body=b"b")
    write_numbered(a, names()[20:60], ms=5, body=b"gossiped")
    b.commit_entries({kv(f"k{n}"): a.entry(kv(f"k{n}")) for n in names()[20:60]})
    wire = repair(a, b)
    assert (entry_count(wire), descents(wire)) == (20, {SINGLE_HASH_BITS: 20, 0: 1})


def test_a_hot_key_displaces_only_the_journal_of_its_own_child():
    a, b = equal_pair()
    hot, *others = names()[:200]
    write_numbered(a, others, ms=2, body=b"a")
    for ms in range(3, JOURNAL_DEPTH + 30):
        write_numbered(b, [hot], ms=ms, body=b"hot")
    wire = repair(a, b)
    described = {
        each.prefix for m in decoded(wire) if isinstance(m, messages.Compared) for each in m.children
    }
    assert described == {true_hash(kv(f"k{hot}")) >> 56}
    assert entry_count(wire) == 200


def test_a_peer_that_lost_its_journal_is_sent_only_a_sample_of_the_older_sums():
    a, b = equal_pair()
    write_numbered(a, names()[:600], ms=2, body=b"a")
    write_numbered(b, names()[600:700], ms=2, body=b"b")
    b = ExchangePeer(2, store=b.store.copy())
    b.clock = a.clock
    wire = Wire(a, b)
    wire.run(a.open(b))
    assert_converged(a, b)
    assert sum(depth > FIRST_DEPTH for depth in depths(wire)) == SAMPLE_SIZE


def test_a_short_journal_gets_no_second_attempt():
    a, b = equal_pair()
    write_numbered(a, names()[:50], ms=2, body=b"a")
    write_numbered(b, names()[50:150], ms=2, body=b"b")
    clock, b = b.clock, ExchangePeer(2, store=b.store.copy())
    b.clock = clock
    assert len(depths(repair(a, b))) == CHILD_COUNT


def test_removed_rows_are_left_to_the_descent():
    a, b = equal_pair()
    write_numbered(a, names()[:20], ms=2, body=b"a")
    a.purge(kv(f"k{names()[30]}"))
    b.purge(kv(f"k{names()[31]}"))
    assert entry_count(repair(a, b)) == 22


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("fault", ["gaps", "hashes", "sums"])
def test_one_exchange_repairs_everything_despite_a_wrong_journal(monkeypatch, fault, seed):
    rng, record = Random(seed), MerkleJournal.record

    def damaged(journal, child, key_hash, sum_before):
        if rng.random() < 0.7:
            record(journal, child, key_hash, sum_before)
        elif fault != "gaps":
            record(journal, child, key_hash ^ (fault == "hashes"), 0 if fault == "sums" else sum_before)

    a, b = equal_pair()
    monkeypatch.setattr(MerkleJournal, "record", damaged)
    for side in a, b:
        write_numbered(side, rng.sample(names(), 60), ms=1 + side.replica, body=b"new")
    wire = repair(a, b)
    assert depths(wire)
    assert any(getattr(message, "children", ()) for message in decoded(wire)[-40:])


def test_local_writes_may_displace_the_common_sum_during_the_request():
    a, b = equal_pair()
    hot = names()[0]
    write_numbered(b, names()[:100], ms=2, body=b"b")

    def overflow(message):
        if getattr(message, "changes", ()):
            for ms in range(3, JOURNAL_DEPTH + 30):
                write_numbered(a, [hot], ms=ms, body=b"hot")

    assert Wire(a, b, before_delivery=overflow).run(a.open(b)) is ExchangePhase.COMPLETE
    assert_converged(a, b)


def test_changes_that_do_not_fit_are_requested_again_despite_loss():
    a, b = equal_pair(batch_bytes_max=1_024)
    write_numbered(b, names()[:900], ms=2, body=b"b")
    rng = Random(1)
    wire = Wire(a, b, drops=lambda _: rng.random() < 0.05, disorder=rng)
    assert wire.run(a.open(b)) is ExchangePhase.COMPLETE
    assert_converged(a, b)
    responses = [message for message in decoded(wire) if getattr(message, "changes", ())]
    assert max(sum(len(each.added) for each in response.changes[:-1]) for response in responses) < 1_024
    assert wire.dropped
    assert set(descents(wire)) == {0}


def test_journal_requests_wait_for_the_bandwidth_limit():
    a, b = equal_pair()
    write_numbered(b, names()[:100], ms=2, body=b"b")
    limit = BandwidthLimit(10_000)
    limit.received.charge(10_000, now_ms=0)
    a.link = replace(a.link, bandwidth=limit)
    wire, exchange = Wire(a, b), a.open(b)
    while wire.step():
        pass
    assert not compares(wire)
    while not exchange.is_finished:
        wire.now_ms += 100
        exchange.resume(wire.now_ms)
        while wire.step():
            pass
    assert_converged(a, b)
    assert descents(wire) == {0: 1}


@pytest.mark.parametrize(
    ("differing_children", "row_count", "is_lan", "is_used"),
    [(17, 9_000, True, True), (16, 10**6, True, False), (256, 8_000, True, False),
     (256, 30_000, False, False), (256, 40_000, False, True)],
)  # fmt: skip
def test_small_repairs_and_stores_only_descend(differing_children, row_count, is_lan, is_used):
    sizes = {"differing_children": differing_children, "row_count": row_count, "rows_min": 4_096}
    assert is_worth_comparing(**sizes, is_lan=is_lan) == is_used


@pytest.mark.parametrize(
    "sums",
    [
        [RangeSums(256, b"1234")],
        [RangeSums(0, bytes(4 * SUMS_MAX + 4))],
        [RangeSums(child, b"1234") for child in range(CHILDREN_MAX + 1)],
    ],
)
def test_an_invalid_request_is_refused(sums):
    with pytest.raises(RemoteError):
        describe_changes(original().store.tree, Compare(1, 1, (), (), 0, tuple(sums)))


def test_a_request_without_a_size_limit_gets_a_response():
    tree = original().store.tree
    request = Compare(1, 1, (), (), 0, (RangeSums(0, tree.recent_sums(0, 3)[-1].to_bytes(4)),))
    [changes] = describe_changes(tree, request).changes
    assert len(changes.added) == 3 * 12


@pytest.mark.parametrize(
    "fields",
    [
        {"changes": (RangeChanges(200, 0, b""),)},
        {"changes": (RangeChanges(0, 0, b""),) * 2},
        {"changes": (RangeChanges(0, 0, bytes(12 * JOURNAL_DEPTH + 12)),)},
        {"undescribed": pack_ranges([HashRange(child, 8) for child in range(CHILD_COUNT)])},
    ],
    ids=["not requested", "twice", "too long", "no progress"],
)
def test_an_invalid_response_fails_the_exchange(fields):
    a, b = equal_pair()
    write_numbered(b, names()[:300], ms=2, body=b"b")
    wire, exchange = Wire(a, b, drops=lambda message: isinstance(message, Compare)), a.open(b)
    while wire.step():
        pass
    [request] = compares(wire)
    response = structs.replace(messages.Compared(1, request.sequence, (), (), (), (), b"", b""), **fields)
    with pytest.raises(RemoteError):
        exchange.handle_response(response, 0)
    assert exchange.phase is ExchangePhase.FAILED
