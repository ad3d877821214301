"""Hash collisions: one exchange repairs all colliding keys, and no clock covers a missing row.

The tests force collisions, because real 64-bit hashes practically never collide.
"""

from collections.abc import Callable
from itertools import product
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_at
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import Key, Kind
from kvgossip.replica.repair import responder
from kvgossip.replica.repair.hash_ranges import pack_bounds
from kvgossip.replica.repair.initiator import ExchangePhase
from kvgossip.replica.repair.repair_queue import FollowUp
from kvgossip.wire import codec, messages
from tests.hypothesis_inputs import examples
from tests.model.strategies import LAWS
from tests.replica.manual_replica import kv, mv, with_tuning
from tests.replica.stores import (
    ExchangePeer,
    Wire,
    Written,
    assert_clock_is_sound,
    assert_converged,
    true_hash,
)
from tests.suites import cases

TOP = 0xAB << 56


def colliding_hash(key: Key) -> int:
    """Give all keys that start with "tied" the same hash, and other keys nearby hashes."""
    return TOP if key[1:].startswith(b"tied") else TOP | true_hash(key) >> 8


def write(side: ExchangePeer, key: Key, *, ms: int, written: Written) -> None:
    """A local write at ``ms``."""
    dot = Dot(side.replica, side.clock.max_counter(side.replica) + 1)
    stored, timestamp, value = side.entry(key), timestamp_at(ms), Value(b"%d" % ms)
    entry: Entry
    if key[0] == Kind.KV:
        assert stored is None or isinstance(stored, LwwRegister)
        entry = LwwRegister(
            dot,
            timestamp if stored is None else max(timestamp, timestamp_at(stored.timestamp // 65_536 + 1)),
            value,
        )
    else:
        assert stored is None or isinstance(stored, MvRegister)
        seen = VersionVector() if stored is None else stored.version_vector
        entry = MvRegister(seen.join(VersionVector.up_to([dot])), (Sibling(dot, timestamp, value),))
    side.commit_entries({key: entry})
    written[dot] = (key, encode_entry(entry))


def exchange(initiator: ExchangePeer, responder: ExchangePeer, written: Written) -> Wire:
    """Run one exchange, and check that the stores converge and that both clocks are sound."""
    wire = Wire(initiator, responder)
    assert wire.run(initiator.open(responder, session=len(written))) is ExchangePhase.COMPLETE
    assert_clock_is_sound(initiator, written)
    assert_clock_is_sound(responder, written)
    assert_converged(initiator, responder)
    assert initiator.clock == responder.clock
    assert not initiator.remote_errors + responder.remote_errors
    return wire


KINDS = {"kv": kv, "mv": mv}


@cases("newer_side_initiates", [True, False], ids=["later-asks", "earlier-asks"], quick=1)
@cases("neighbor_count", [0, 60], ids=["few-rows", "many-rows"], ci=1)
@cases("counts", [(1, 1), (1, 2), (2, 1), (2, 2)], ids=str, ci=1)
@cases("kinds", list(product(KINDS, KINDS)), ids="-".join, quick=3)
def test_one_exchange_repairs_colliding_keys(
    kinds: tuple[str, str], counts: tuple[int, int], neighbor_count: int, newer_side_initiates: bool
) -> None:
    """With few rows the initiator sends the listing, and with many the responder does."""
    sides = earlier, later = (
        ExchangePeer(1, hash_key=colliding_hash),
        ExchangePeer(2, hash_key=colliding_hash),
    )
    written: Written = {}
    for i in range(neighbor_count):
        write(earlier, kv(f"beside{i}"), ms=1, written=written)
    exchange(earlier, later, written)
    for side, kind, count, ms in zip(sides, kinds, counts, (10, 20), strict=True):
        for i in range(count):
            write(side, KINDS[kind](f"tied{ms}/{i}"), ms=ms + i, written=written)
    initiator, responder = (later, earlier) if newer_side_initiates else (earlier, later)
    wire = exchange(initiator, responder, written)
    responses = [
        message for message in map(codec.decode, wire.frames) if isinstance(message, messages.Compared)
    ]
    assert any(response.rows for response in responses) == (neighbor_count > 0)
    assert initiator.store.tree.root.row_count == neighbor_count + sum(counts)


# -- arbitrary writes and interleavings

keys = st.sampled_from([kv("a"), kv("b"), kv("c"), kv("d"), mv("a"), mv("b")])
writes = st.lists(st.tuples(st.sampled_from([0, 1]), keys, st.integers(1, 3)), min_size=2, max_size=6)


@pytest.mark.slow
@settings(LAWS, max_examples=examples(150))
@given(
    rounds=st.lists(writes, min_size=1, max_size=2),
    bits=st.sampled_from([0, 2, 3]),
    rows_listed_max=st.sampled_from([1, 2, 16]),
    common_count=st.sampled_from([0, 10]),
    seed=st.integers(0, 99),
)
def test_exchange_converges_when_all_keys_share_a_few_hashes(
    rounds: list[list[tuple[int, Key, int]]], bits: int, rows_listed_max: int, common_count: int, seed: int
) -> None:
    """Frames are duplicated and delayed, and entries also arrive by gossip."""
    rng = Random(seed)

    def hash_key(key: Key) -> int:
        return true_hash(key) >> 64 - bits << 64 - bits

    tuning = with_tuning(rows_listed_max=rows_listed_max)
    sides = [ExchangePeer(replica, hash_key=hash_key, tuning=tuning) for replica in (1, 2)]
    written: Written = {}
    for i in range(common_count):
        write(sides[0], kv(f"common{i}"), ms=1, written=written)
    for round_ in rounds:
        for index, key, ms in round_:
            write(sides[index], key, ms=ms, written=written)
        initiator, responder = rng.sample(sides, 2)
        wire = Wire(
            initiator, responder, disorder=rng, before_delivery=lambda _: gossip_one_entry(sides, rng)
        )
        assert wire.run(initiator.open(responder, session=rng.getrandbits(32))) is ExchangePhase.COMPLETE
        for side in sides:
            assert_clock_is_sound(side, written)
        assert_converged(*sides)
        assert initiator.clock == responder.clock


def gossip_one_entry(sides: list[ExchangePeer], rng: Random) -> None:
    """Occasionally deliver an entry by gossip in the middle of an exchange."""
    source, target = rng.sample(sides, 2)
    rows = sorted(source.rows().items())
    if rows and rng.random() < 0.2:
        target.merge((messages.InlineEntry(*rng.choice(rows)),), ())


@pytest.mark.parametrize("bytes_max", [1, 0], ids=["one row fits", "all fit"])
def test_fetch_of_single_hashes_returns_colliding_rows_and_skips_missing_ones(bytes_max: int) -> None:
    hashes = {kv(name): int(name[0]) for name in ("1", "2", "3", "4", "5", "6a", "6b", "8")}
    b = ExchangePeer(2, hash_key=hashes.__getitem__)
    b.put_many(key[1:].decode() for key in hashes)
    for wanted in ([1, 2, 3, 4, 5, 6, 7, 8], [8, 7, 6, 1]):
        ranges = pack_bounds([(key_hash, key_hash) for key_hash in wanted])
        fetched = b.responder._responses.fetch(messages.Fetch(1, 1, ranges, b"", bytes_max))
        done = wanted[: fetched.done_count]
        assert done == wanted if bytes_max == 0 else 0 < len(done) < len(wanted)
        assert [entry.key for entry in fetched.entries] == [k for h in done for k in hashes if hashes[k] == h]
        assert done == wanted or fetched.next_hash == wanted[len(done)]


def test_lost_push_response_does_not_hide_a_collision() -> None:
    """On the retransmission the key already exists, but the other keys at its hash must still be reported."""
    a, b = ExchangePeer(1, hash_key=colliding_hash), ExchangePeer(2, hash_key=colliding_hash)
    written: Written = {}
    write(b, kv("tied1"), ms=1, written=written)
    write(a, kv("tied2"), ms=2, written=written)
    dropped: list[messages.Message] = []

    def is_first_given(message: messages.Message) -> bool:
        if isinstance(message, messages.Given) and not dropped:
            dropped.append(message)
            return True
        return False

    wire = Wire(a, b, drops=is_first_given)
    wire.run(a.open(b))
    assert dropped
    assert_converged(a, b)


def test_rejected_entry_does_not_hide_a_colliding_key() -> None:
    """The initiator still adopts the clock of a peer that rejected an entry."""
    a, b = ExchangePeer(1, hash_key=colliding_hash), ExchangePeer(2, hash_key=colliding_hash)
    written: Written = {}
    write(b, kv("tied1"), ms=1, written=written)
    write(a, kv("tied2"), ms=2, written=written)
    b.rejects = lambda key: key == kv("tied2")
    Wire(a, b).run(a.open(b))
    assert_clock_is_sound(a, written)
    assert_clock_is_sound(b, written)
    assert a.entry(kv("tied1")) is not None
    assert b.entry(kv("tied2")) is None


# -- mutants


def disable_responder_check(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(responder, "colliding_hashes", lambda store, places: [])


def disable_initiator_check(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FollowUp, "push_colliding", lambda self, response, stored: None)


@pytest.mark.parametrize(
    ("fault", "newer_side_initiates"), [(disable_responder_check, True), (disable_initiator_check, False)]
)
def test_disabling_either_collision_check_makes_a_clock_unsound(
    monkeypatch: pytest.MonkeyPatch, fault: Callable[[pytest.MonkeyPatch], None], newer_side_initiates: bool
) -> None:
    fault(monkeypatch)
    with pytest.raises(AssertionError, match="holds nothing at"):
        test_one_exchange_repairs_colliding_keys(("kv", "kv"), (1, 1), 0, newer_side_initiates)
