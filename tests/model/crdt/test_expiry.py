"""Expiries and shards with periods are semilattices, have one encoding, and stay small."""

from itertools import pairwise
from random import Random

import pytest

from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_at
from kvgossip.model.crdt.counter import CounterEntry, merge_put_ttl
from kvgossip.model.crdt.counter_shards import EXPIRED_SNAPSHOTS_MAX, CounterShard, ShardAtExpiry
from kvgossip.model.crdt.entry import merge_entries, sweep_entry, visible_value
from kvgossip.model.crdt.expiry import NO_TTL, Expiry, TtlPeriod, maximal_periods, next_expiry
from kvgossip.model.crdt.increment import increment_counter
from kvgossip.model.crdt.mutations import WriteEvent, touch_entry, write_lww
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.ids import Kind, make_key

KEY = make_key(Kind.KV, b"k")


def arbitrary_counter(rng):
    """Return a valid state, not necessarily a reachable one. Numbers are small so that ties are common."""
    periods = []
    for _ in range(rng.randint(0, 3)):
        first, last = sorted(rng.choices(range(5), k=2))
        periods.append(TtlPeriod(first, last, Dot(rng.randint(1, 2), 1), rng.randrange(2), rng.randrange(2)))
    history_start = rng.choice(periods).last_timestamp if periods else 0
    kept = maximal_periods(periods, history_start=history_start)
    expiry = Expiry(Dot(1, 1), rng.randint(4, 5), rng.randrange(2), rng.randrange(3), kept, history_start)
    expired = tuple(ShardAtExpiry(last, rng.randrange(2), 0) for last in (3, 2, 1) if rng.randrange(2))
    shard = CounterShard(1, rng.randint(4, 5), rng.randrange(2), 1, 0, 0, expired)
    return CounterEntry(None, (shard.with_baseline(rng.randrange(5), rng.randrange(2)),), expiry)


def old_format_counter(rng, writer):
    """Return a counter without a TTL history, which ``writer`` incremented at time 1."""
    expiry = Expiry(
        Dot(writer, 1), timestamp_at(1), rng.choice([NO_TTL, 3, 8]), timestamp_at(rng.randrange(2))
    )
    return CounterEntry(None, (CounterShard(writer, 1, 5, timestamp_at(1), 0, 0, ()),), expiry)


def reachable_states(rng, *, starts_in_old_format):
    """Yield the time and the new entry after each random write or merge among three nodes."""
    entries = {node: old_format_counter(rng, node) if starts_in_old_format else None for node in (1, 2, 3)}
    for now_ms in range(2, 26):
        writer = rng.randint(1, 3)
        entry, other = entries[writer], entries[rng.randint(1, 3)]
        write = WriteEvent(Dot(writer, now_ms), timestamp_at(now_ms), now_ms)
        expires_ms = rng.choice([0, now_ms + 2, now_ms + 6])
        action = rng.choice(["merge", "touch", "put", "increment"])
        if action == "merge" and other is not None:
            entry = merge_entries(entry, other)
        elif action == "touch" and visible_value(entry, now_ms) is not None:
            entry = touch_entry(entry, expires_ms, write)
        elif action == "put":
            entry = write_lww(entry, rng.choice([None, Value(b"100", "", expires_ms)]), write)
        else:
            expected = number(entry, now_ms) + 1
            entry = increment_counter(entry, 1, expires_ms, write)
            assert number(entry, now_ms) == expected
        assert merge_entries(entries[writer], entry) == entry, "a write must include the state before it"
        entries[writer] = entry
        yield now_ms, entry


def number(entry, now_ms):
    value = visible_value(entry, now_ms)
    return 0 if value is None else int(value.body)


def test_merge_is_commutative_associative_and_idempotent():
    rng = Random(1)
    for _ in range(2_000):
        a, b, c = (arbitrary_counter(rng) for _ in range(3))
        merged = a.merge(b)
        assert merged == b.merge(a)
        assert merged.merge(c) == a.merge(b.merge(c))
        assert merged.merge(a) is merged
        assert decode_entry(KEY, encode_entry(merged)) == merged


def test_damaged_bytes_are_rejected_or_canonical():
    rng = Random(2)
    for _ in range(3_000):
        data = bytearray(encode_entry(arbitrary_counter(rng)))
        data[rng.randrange(len(data))] = rng.randrange(8)
        damaged = bytes(data[: rng.choice([len(data), rng.randrange(len(data))])])
        try:
            entry = decode_entry(KEY, damaged)
        except EncodingError:
            continue
        assert encode_entry(entry) == damaged


@pytest.mark.slow
@pytest.mark.parametrize("starts_in_old_format", [True, False])
def test_sweep_changes_no_read(starts_in_old_format):
    for seed in range(100):
        for now_ms, entry in reachable_states(Random(seed), starts_in_old_format=starts_in_old_format):
            swept = sweep_entry(entry, now_ms)
            assert visible_value(swept, now_ms) == visible_value(entry, now_ms)
            assert merge_entries(entry, swept) == swept
            assert decode_entry(KEY, encode_entry(swept)) == swept


def test_rate_limiter_keeps_a_constant_size():
    entry, sizes = None, []
    for window in range(1, 50):
        now_ms = 100 * window
        writes = [
            WriteEvent(Dot(node, window), timestamp_at(now_ms + node), now_ms + node) for node in (1, 2)
        ]
        entry = merge_entries(*(increment_counter(entry, 1, now_ms + 50, write) for write in writes))
        assert number(entry, now_ms + 10) == 2
        sizes.append(len(encode_entry(entry)))
    assert all(earlier == later for earlier, later in pairwise(sizes[EXPIRED_SNAPSHOTS_MAX:]))


def write_at(writer, now_ms):
    return WriteEvent(Dot(writer, now_ms), timestamp_at(now_ms), now_ms)


@pytest.mark.parametrize(("windows", "renewed", "expected"), [(3, 1, 3), (9, 1, 9), (9, 6, 4), (9, 5, 9)])
def test_renewal_restores_increments_after_several_local_expiries(windows, renewed, expected):
    """The last case undoes every expiry that the shard remembers, which restores its whole total."""
    local = remote = None
    for window in range(1, windows + 1):
        now_ms = 100 * window
        local = increment_counter(local, 1, now_ms + 50, write_at(1, now_ms))
        if window >= renewed:
            remote = touch_entry(remote or local, now_ms + 500, write_at(2, now_ms + 1))
    assert number(local, now_ms + 2) == 1
    assert number(merge_entries(local, remote), now_ms + 2) == expected


def test_backward_clock_step_does_not_revive_an_expired_total():
    entry = increment_counter(None, 100, 20, write_at(1, 10))
    entry = increment_counter(entry, 1, 0, write_at(1, 30))
    entry = increment_counter(entry, 1, 0, write_at(1, 31)._replace(wall_ms=15))
    assert number(entry, 40) == 2


def test_gc_ignores_an_expiry_that_a_renewal_can_still_undo():
    first = next_expiry(None, Dot(1, 1), timestamp_at(10), 20, wall_ms=10)
    second = next_expiry(first, Dot(1, 2), timestamp_at(30), 99, wall_ms=30)
    assert second.gc_cutoff(19) == 0
    assert second.gc_cutoff(20) == second.read_cutoff(30) == timestamp_at(20)


def test_put_starts_a_shared_expiry_only_if_it_has_a_ttl():
    put = TtlPeriod(timestamp_at(100), timestamp_at(100), Dot(1, 1), NO_TTL)
    assert merge_put_ttl(None, put) is None
    assert merge_put_ttl(None, put._replace(at_ms=500)).at_ms == 500


def test_write_that_set_both_ttls_does_not_backdate_the_shared_period():
    shared = next_expiry(None, Dot(1, 2), timestamp_at(200), 500, wall_ms=200)
    touched_put = TtlPeriod(timestamp_at(100), shared.timestamp, shared.dot, shared.at_ms)
    assert merge_put_ttl(shared, touched_put) is shared
    concurrent = touched_put._replace(dot=Dot(2, 1))
    assert merge_put_ttl(shared, concurrent).ttl_history == (concurrent,)
