"""One law suite that the entries of every kind pass: a join semilattice with canonical bytes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry, merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry, encode_entry, written_bytes
from kvgossip.model.ids import Kind
from tests.model.strategies import END_ROW, ENTRIES, KEYS, LAWS, mutated

kinds = pytest.mark.parametrize("kind", list(ENTRIES), ids=lambda kind: getattr(kind, "name", kind))
plain_kinds = pytest.mark.parametrize("kind", [Kind.MV, Kind.SET, Kind.RECEIPT], ids=lambda kind: kind.name)


def test_every_kind_is_in_the_law_suite() -> None:
    assert set(ENTRIES) == {*Kind, END_ROW}


@kinds
@LAWS
@given(data=st.data())
def test_merge_is_commutative(kind: Kind, data: st.DataObject) -> None:
    a, b = data.draw(ENTRIES[kind]), data.draw(ENTRIES[kind])
    assert merge_entries(a, b) == merge_entries(b, a)


@kinds
@LAWS
@given(data=st.data())
def test_merge_is_associative(kind: Kind, data: st.DataObject) -> None:
    a, b, c = (data.draw(ENTRIES[kind]) for _ in range(3))
    assert merge_entries(merge_entries(a, b), c) == merge_entries(a, merge_entries(b, c))


@kinds
@LAWS
@given(data=st.data())
def test_merge_is_idempotent(kind: Kind, data: st.DataObject) -> None:
    a, b = data.draw(ENTRIES[kind]), data.draw(ENTRIES[kind])
    merged = merge_entries(a, b)
    assert merge_entries(a, decode_entry(KEYS[kind], encode_entry(a))) is a
    assert merge_entries(merged, a) is merged
    assert merge_entries(merged, b) is merged


@kinds
@LAWS
@given(data=st.data())
def test_was_news_is_exact(kind: Kind, data: st.DataObject) -> None:
    """The merge is the object ``mine`` exactly if nothing changed, to the byte."""
    mine, theirs = data.draw(ENTRIES[kind]), data.draw(ENTRIES[kind])
    merged = merge_entries(mine, theirs)
    assert (merged is mine) == (encode_entry(merged) == encode_entry(mine))
    assert merge_entries(None, theirs) is theirs


@kinds
@LAWS
@given(data=st.data())
def test_equal_states_give_equal_bytes_and_others_do_not(kind: Kind, data: st.DataObject) -> None:
    a, b = data.draw(ENTRIES[kind]), data.draw(ENTRIES[kind])
    assert (a == b) == (encode_entry(a) == encode_entry(b))
    assert encode_entry(merge_entries(a, b)) == encode_entry(merge_entries(b, a))


@kinds
@LAWS
@given(data=st.data())
def test_what_is_encoded_is_decoded(kind: Kind, data: st.DataObject) -> None:
    entry = data.draw(ENTRIES[kind])
    assert decode_entry(KEYS[kind], encode_entry(entry)) == entry


@kinds
@LAWS
@given(data=st.data())
def test_decoding_is_total_and_accepts_canonical_bytes_only(kind: Kind, data: st.DataObject) -> None:
    canonical = ENTRIES[kind].map(encode_entry)
    raw = data.draw(st.binary(max_size=200) | mutated(canonical) | mutated(mutated(canonical)))
    try:
        entry = decode_entry(KEYS[kind], raw)
    except EncodingError:
        return
    assert encode_entry(entry) == raw
    if isinstance(entry, MvRegister | CounterEntry):
        entry.check_invariants()


@kinds
@LAWS
@given(data=st.data(), expired_ms=st.sampled_from([0, 1, 7]))
def test_a_node_may_take_the_bytes_of_expired_values_alone(
    kind: Kind, data: st.DataObject, expired_ms: int
) -> None:
    """Others still hold them; a merge then keeps them gone, and readers see no difference."""
    entry = data.draw(ENTRIES[kind])
    husk = entry.after_expiry(expired_ms)
    assert (husk is entry) == (husk == entry)
    assert husk.after_expiry(expired_ms) is husk
    assert (husk.dots(), husk.known_dots()) == (entry.dots(), entry.known_dots())
    assert merge_entries(husk, entry) is husk
    assert merge_entries(entry, husk) == husk
    assert seen_by_readers(husk, expired_ms) == seen_by_readers(entry, expired_ms)


def seen_by_readers(entry: Entry, wall_ms: int) -> object:
    live = entry.live(wall_ms)
    return live if live is None or isinstance(live, Value) else [s.value for s in live if s.value]


@kinds
@LAWS
@given(data=st.data())
def test_what_is_over_stays_over(kind: Kind, data: st.DataObject) -> None:
    """Each node removes by itself what has ended for good. A merge with one that has not brings nothing."""
    entry = data.draw(ENTRIES[kind])
    if not isinstance(entry, MvRegister | CounterEntry) or isinstance(
        getattr(entry, "plain", None), LwwRegister
    ):
        return
    closed = entry.closed(Stamp(2))
    assert (closed is entry) == (closed == entry)
    assert closed.closed(Stamp(2)) is closed
    assert closed.known_dots() == entry.known_dots()
    assert merge_entries(closed, entry) is closed
    assert merge_entries(entry, closed) == closed
    assert seen_by_readers(closed, 0) == seen_by_readers(closed.closed(Stamp(2)), 0)


@kinds
@LAWS
@given(data=st.data())
def test_a_version_tells_no_renewal(kind: Kind, data: st.DataObject) -> None:
    entry = data.draw(ENTRIES[kind])
    written = entry.unrenewed()
    assert written.unrenewed() is written or written.unrenewed() == written
    assert (written_bytes(entry, encode_entry(entry)) == encode_entry(entry)) == (written == entry)


@plain_kinds
@LAWS
@given(data=st.data())
def test_merge_loses_no_dot_that_the_other_side_does_not_supersede(kind: Kind, data: st.DataObject) -> None:
    a, b = data.draw(ENTRIES[kind]), data.draw(ENTRIES[kind])
    merged = merge_entries(a, b)
    for one, other in ((a, b), (b, a)):
        for dot in one.dots():
            assert dot in merged.dots() or supersedes(other, dot, one)


def supersedes(entry: Entry, dot: Dot, held_by: Entry) -> bool:
    """True if ``entry`` knows better than ``held_by`` about ``dot``."""
    if isinstance(entry, MvRegister):
        return entry.cover.covers(dot) and dot not in entry.dots()
    assert isinstance(held_by, LwwRegister)
    return entry.merge(held_by) is entry and entry != held_by
