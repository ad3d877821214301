"""Different keys with one hash: one exchange settles them, and no clock speaks for a row that is not there.

A *tie* is a hash that two keys share. The hashes are forced, because real ones of 64 bits do not collide.
"""

from collections.abc import Callable
from dataclasses import replace
from itertools import product
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import stamp_at
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import Key, Kind
from kvgossip.protocol.anti_entropy import responder as exchange_answers
from kvgossip.protocol.anti_entropy.initiator import Phase
from kvgossip.protocol.anti_entropy.merkle_diff import MerkleDiff
from kvgossip.wire import codec
from kvgossip.wire import messages as m
from tests.hypothesis_inputs import examples
from tests.model.strategies import LAWS
from tests.protocol.anti_entropy.test_initiator import Written, assert_honest
from tests.protocol.stores import Side, Wire, assert_converged, kv, mv, true_hash, with_tuning

TOP = 0xAB << 56


def hash_near(key: Key) -> int:
    """One hash for all keys that begin with "tied", others beside it."""
    return TOP if key[1:].startswith(b"tied") else TOP | true_hash(key) >> 8


def write(side: Side, key: Key, *, ms: int, written: Written) -> None:
    """A local write at ``ms``."""
    dot = Dot(side.replica, side.clock.greatest(side.replica) + 1)
    held, stamp, value = side.entry(key), stamp_at(ms), Value(b"%d" % ms)
    entry: Entry
    if key[0] == Kind.KV:
        assert held is None or isinstance(held, LwwRegister)
        entry = LwwRegister(
            dot, stamp if held is None else max(stamp, stamp_at(held.stamp // 65_536 + 1)), value
        )
    else:
        assert held is None or isinstance(held, MvRegister)
        seen = VersionVector() if held is None else held.cover
        entry = MvRegister(seen.join(VersionVector.up_to([dot])), (Sibling(dot, stamp, value),))
    side.hold({key: entry})
    written[dot] = (key, encode_entry(entry))


def exchange(asking: Side, answering: Side, written: Written) -> Wire:
    """One complete exchange, after which both hold the same and neither clock lies."""
    wire = Wire(asking, answering)
    assert wire.run(asking.open(answering, session=len(written))) is Phase.COMPLETE
    assert_honest(asking, written)
    assert_honest(answering, written)
    assert_converged(asking, answering)
    assert asking.clock == answering.clock
    assert not asking.remote_errors + answering.remote_errors
    return wire


KINDS = {"kv": kv, "mv": mv}


@pytest.mark.sampled(12)
@pytest.mark.parametrize("asks_later", [True, False], ids=["later-asks", "earlier-asks"])
@pytest.mark.parametrize("beside_count", [0, 60], ids=["few-rows", "many-rows"])
@pytest.mark.parametrize("counts", [(1, 1), (1, 2), (2, 1), (2, 2)], ids=str)
@pytest.mark.parametrize("kinds", list(product(KINDS, KINDS)), ids="-".join)
def test_keys_with_one_hash_are_settled_by_one_exchange(
    kinds: tuple[str, str], counts: tuple[int, int], beside_count: int, asks_later: bool
) -> None:
    """Few rows are listed by the asking side, many by the answering one."""
    sides = earlier, later = Side(1, hash_key=hash_near), Side(2, hash_key=hash_near)
    written: Written = {}
    for i in range(beside_count):
        write(earlier, kv(f"beside{i}"), ms=1, written=written)
    exchange(earlier, later, written)
    for side, kind, count, ms in zip(sides, kinds, counts, (10, 20), strict=True):
        for i in range(count):
            write(side, KINDS[kind](f"tied{ms}/{i}"), ms=ms + i, written=written)
    asking, answering = (later, earlier) if asks_later else (earlier, later)
    wire = exchange(asking, answering, written)
    answers = [message for message in map(codec.decode, wire.frames) if isinstance(message, m.Compared)]
    assert any(answer.rows for answer in answers) == (beside_count > 0)
    assert asking.store.tree.root.row_count == beside_count + sum(counts)


# -- whatever is written, whatever comes in between ---------------------------------------------------------

keys = st.sampled_from([kv("a"), kv("b"), kv("c"), kv("d"), mv("a"), mv("b")])
writes = st.lists(st.tuples(st.sampled_from([0, 1]), keys, st.integers(1, 3)), min_size=2, max_size=6)


@pytest.mark.long
@settings(LAWS, max_examples=examples(150), derandomize=True)
@given(
    rounds=st.lists(writes, min_size=1, max_size=2),
    bits=st.sampled_from([0, 2, 3]),
    rows_listed_max=st.sampled_from([1, 2, 16]),
    common_count=st.sampled_from([0, 10]),
    seed=st.integers(0, 99),
)
def test_an_exchange_settles_all_where_few_hashes_are_shared_by_all_keys(
    rounds: list[list[tuple[int, Key, int]]], bits: int, rows_listed_max: int, common_count: int, seed: int
) -> None:
    """Although frames are doubled and late, and entries come by other ways meanwhile."""
    rng = Random(seed)

    def hash_key(key: Key) -> int:
        return true_hash(key) >> 64 - bits << 64 - bits

    tuning = with_tuning(rows_listed_max=rows_listed_max)
    sides = [Side(replica, hash_key=hash_key, tuning=tuning) for replica in (1, 2)]
    written: Written = {}
    for i in range(common_count):
        write(sides[0], kv(f"common{i}"), ms=1, written=written)
    for round_ in rounds:
        for index, key, ms in round_:
            write(sides[index], key, ms=ms, written=written)
        asking, answering = rng.sample(sides, 2)
        wire = Wire(asking, answering, disorder=rng, before=lambda _: bring_one(sides, rng))
        assert wire.run(asking.open(answering, session=rng.getrandbits(32))) is Phase.COMPLETE
        for side in sides:
            assert_honest(side, written)
        assert_converged(*sides)
        assert asking.clock == answering.clock


def bring_one(sides: list[Side], rng: Random) -> None:
    """Now and then an entry comes by a rumor, in the middle of an exchange."""
    source, target = rng.sample(sides, 2)
    rows = sorted(source.rows().items())
    if rows and rng.random() < 0.2:
        target.merge((m.Carried(*rng.choice(rows)),), ())


def test_a_lost_answer_to_a_give_takes_no_tie_with_it() -> None:
    """When the same is given again, its key is known: what else lies at the hash counts, not that."""
    a, b = Side(1, hash_key=hash_near), Side(2, hash_key=hash_near)
    written: Written = {}
    write(b, kv("tied1"), ms=1, written=written)
    write(a, kv("tied2"), ms=2, written=written)
    dropped: list[m.Message] = []

    def is_first_given(message: m.Message) -> bool:
        if isinstance(message, m.Given) and not dropped:
            dropped.append(message)
            return True
        return False

    wire = Wire(a, b, drops=is_first_given)
    wire.run(a.open(b))
    assert dropped
    assert_converged(a, b)


def test_a_refused_entry_does_not_hide_the_other_one_at_its_hash() -> None:
    """The asking side still takes the clock of a peer that refuses something."""
    a, b = Side(1, hash_key=hash_near), Side(2, hash_key=hash_near)
    written: Written = {}
    write(b, kv("tied1"), ms=1, written=written)
    write(a, kv("tied2"), ms=2, written=written)
    b.refuses = lambda key: key == kv("tied2")
    Wire(a, b).run(a.open(b))
    assert_honest(a, written)
    assert_honest(b, written)
    assert a.entry(kv("tied1")) is not None
    assert b.entry(kv("tied2")) is None


# -- the checks can fail, and peers of an earlier release ----------------------------------------------------


def without_looking(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exchange_answers, "tied_hashes", lambda store, places: [])


def without_giving_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MerkleDiff, "_give_tied", lambda self, answer, held: None)


@pytest.mark.parametrize(("fault", "asks_later"), [(without_looking, True), (without_giving_back, False)])
def test_without_either_half_of_the_rule_a_clock_lies(
    monkeypatch: pytest.MonkeyPatch, fault: Callable[[pytest.MonkeyPatch], None], asks_later: bool
) -> None:
    fault(monkeypatch)
    with pytest.raises(AssertionError, match="holds nothing at"):
        test_keys_with_one_hash_are_settled_by_one_exchange(("kv", "kv"), (1, 1), 0, asks_later)


class EarlierSide(Side):
    """A node of a release whose messages do not tell of ties."""

    def receive(self, sender: object, frame: bytes, now_ms: int) -> None:
        super().receive(sender, codec.encode(without_appended(codec.decode(frame))), now_ms)  # type: ignore[arg-type]


def without_appended(message: m.Message) -> m.Message:
    match message:
        case m.Compared():
            return replace(message, earlier_count=0)
        case m.Give():
            return replace(message, later_count=0)
        case m.Given():
            return replace(message, tied=b"")
    return message


@pytest.mark.parametrize("asks_earlier_release", [True, False])
def test_with_a_peer_that_does_not_tell_of_ties_a_repeat_settles_them(asks_earlier_release: bool) -> None:
    """Both sides leave the fields out here: what one does not send, the other does not get."""
    a, b = EarlierSide(1, hash_key=hash_near), EarlierSide(2, hash_key=hash_near)
    written: Written = {}
    for i in range(40):
        write((a, b)[i % 2], kv(f"beside{i}"), ms=1, written=written)
    write(b, kv("tied1"), ms=1, written=written)
    write(a, kv("tied2"), ms=2, written=written)
    asking, answering = (a, b) if asks_earlier_release else (b, a)
    for session in (1, 2):
        assert Wire(asking, answering).run(asking.open(answering, session=session)) is Phase.COMPLETE
    assert_converged(a, b)
    assert a.clock == b.clock
