"""The CRDT laws for every entry type: each is a join semilattice with a canonical encoding."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry, merge_entries
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry, encode_entry, encode_without_touch
from kvgossip.model.ids import Kind
from tests.model.strategies import COLLECTION_EXPIRY, ENTRIES, KEYS, LAWS, mutated

kinds = pytest.mark.parametrize("kind", list(ENTRIES), ids=lambda kind: getattr(kind, "name", kind))
register_kinds = pytest.mark.parametrize(
    "kind", [Kind.MV, Kind.SET, Kind.IDEMPOTENCY], ids=lambda kind: kind.name
)


def test_every_kind_is_in_the_law_suite() -> None:
    assert set(ENTRIES) == {*Kind, COLLECTION_EXPIRY}


@kinds
@LAWS
@given(data=st.data())
def test_merge_is_a_semilattice_join_with_a_canonical_encoding(kind: Kind, data: st.DataObject) -> None:
    """The laws share their examples, because drawing an entry costs far more than checking it."""
    a, b, c = (data.draw(ENTRIES[kind]) for _ in range(3))
    merged, swapped = merge_entries(a, b), merge_entries(b, a)
    assert merged == swapped, "not commutative"
    assert merge_entries(merged, c) == merge_entries(a, merge_entries(b, c)), "not associative"

    decoded = decode_entry(KEYS[kind], encode_entry(a))
    assert decoded == a, "no round trip"
    assert (a == b) == (encode_entry(a) == encode_entry(b)), "not canonical"
    assert encode_entry(merged) == encode_entry(swapped), "not canonical"

    # A merge is idempotent, and returns the local object if and only if nothing changed.
    assert merge_entries(a, decoded) is a
    assert merge_entries(merged, a) is merged
    assert merge_entries(merged, b) is merged
    assert (merged is a) == (encode_entry(merged) == encode_entry(a))
    assert merge_entries(None, b) is b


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
def test_node_can_drop_expired_values_independently(kind: Kind, data: st.DataObject, expired_ms: int) -> None:
    check_expiry_laws(data.draw(ENTRIES[kind]), expired_ms)


def test_expired_value_leaves_its_ttl_in_place_of_an_older_shared_expiry() -> None:
    register = LwwRegister(Dot(1, 2), 0, Value(b"", "", 1))
    entry = CounterEntry(register, (), Expiry(Dot(1, 1), 0, 0, 0))
    assert entry.after_expiry(1).expiry == Expiry(register.dot, 0, 1, 0)
    check_expiry_laws(entry, 1)


def check_expiry_laws(entry: Entry, expired_ms: int) -> None:
    """A merge with a node that still has expired values does not restore them, and reads are unaffected."""
    expired = entry.after_expiry(expired_ms)
    assert (expired is entry) == (expired == entry)
    assert expired.after_expiry(expired_ms) is expired
    same_writes = entry if expired is entry else with_latest_ttl_write(entry)
    assert (expired.dots(), expired.known_dots()) == (same_writes.dots(), same_writes.known_dots())
    assert expired.value_dots() == entry.value_dots()
    assert set(expired.known_dots()) <= set(entry.known_dots())
    assert merge_entries(expired, entry) is expired
    assert merge_entries(entry, expired) == expired
    assert seen_by_readers(expired, expired_ms) == seen_by_readers(entry, expired_ms)


def with_latest_ttl_write(entry: Entry) -> Entry:
    """Let a value's TTL supersede an older shared expiry, whose dot is then dropped, as in a merge."""
    return replace(entry, expiry=entry.effective_expiry()) if isinstance(entry, CounterEntry) else entry


def seen_by_readers(entry: Entry, wall_ms: int) -> object:
    live = entry.live(wall_ms)
    return live if live is None or isinstance(live, Value) else [s.value for s in live if s.value]


@kinds
@LAWS
@given(data=st.data())
def test_writes_deleted_before_a_cutoff_stay_deleted(kind: Kind, data: st.DataObject) -> None:
    """Each node removes expired elements independently, and a merge with one that has not changes nothing."""
    entry = data.draw(ENTRIES[kind])
    if not isinstance(entry, MvRegister | CounterEntry) or isinstance(
        getattr(entry, "register", None), LwwRegister
    ):
        return
    cleared = entry.delete_before(Timestamp(2))
    assert (cleared is entry) == (cleared == entry)
    assert cleared.delete_before(Timestamp(2)) is cleared
    assert cleared.known_dots() == entry.known_dots()
    assert merge_entries(cleared, entry) is cleared
    assert merge_entries(entry, cleared) == cleared
    assert seen_by_readers(cleared, 0) == seen_by_readers(cleared.delete_before(Timestamp(2)), 0)


@kinds
@LAWS
@given(data=st.data())
def test_version_ignores_ttl_changes(kind: Kind, data: st.DataObject) -> None:
    entry = data.draw(ENTRIES[kind])
    written = entry.without_touch()
    assert written.without_touch() is written or written.without_touch() == written
    assert encode_without_touch(entry, encode_entry(entry)) == encode_entry(written)
    assert (encode_without_touch(entry, encode_entry(entry)) == encode_entry(entry)) == (written == entry)


@register_kinds
@LAWS
@given(data=st.data())
def test_merge_loses_no_dot_that_the_other_side_does_not_supersede(kind: Kind, data: st.DataObject) -> None:
    a, b = data.draw(ENTRIES[kind]), data.draw(ENTRIES[kind])
    merged = merge_entries(a, b)
    for entry, other in ((a, b), (b, a)):
        for dot in entry.dots():
            assert dot in merged.dots() or supersedes(other, dot, entry)


def supersedes(entry: Entry, dot: Dot, source: Entry) -> bool:
    """Return True if ``entry`` supersedes the write ``dot`` of ``source``."""
    if isinstance(entry, MvRegister):
        return entry.version_vector.covers(dot) and dot not in entry.dots()
    assert isinstance(source, LwwRegister)
    return entry.merge(source) is entry and entry != source
