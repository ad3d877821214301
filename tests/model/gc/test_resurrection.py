"""What of a late entry is new, and what was deleted and forgotten meanwhile."""

from hypothesis import given
from hypothesis import strategies as st

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry, merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.resurrection import find_deleted_dots, with_tombstones, without_deleted
from kvgossip.model.ids import Kind, ReplicaId
from tests.model.strategies import ENTRIES, LAWS

R1, R2 = ReplicaId(1), ReplicaId(2)
OLD, NEW = Dot(R1, 1), Dot(R2, 1)


def value(dot: Dot, stamp: int = 1) -> LwwRegister:
    return LwwRegister(dot, Stamp(stamp), Value(b"v"))


def siblings(*dots: Dot, cover: tuple[Dot, ...] = ()) -> MvRegister:
    return MvRegister(
        VersionVector.up_to([*dots, *cover]), tuple(Sibling(dot, Stamp(1), Value(b"v")) for dot in dots)
    )


def test_a_write_that_was_never_seen_is_alive() -> None:
    assert not find_deleted_dots(None, value(OLD), lambda dot: False)
    assert not find_deleted_dots(None, siblings(OLD, NEW), lambda dot: False)


def test_a_write_that_was_seen_and_left_nothing_is_dead() -> None:
    assert find_deleted_dots(None, value(OLD), lambda dot: dot == OLD) == {OLD}
    assert find_deleted_dots(None, siblings(OLD, NEW), lambda dot: dot == OLD) == {OLD}
    assert find_deleted_dots(value(NEW, 1), value(OLD, 2), lambda dot: dot == OLD) == {OLD}, (
        "it was deleted, and then another node wrote the key anew by an earlier clock"
    )


def test_a_write_that_is_held_or_superseded_needs_no_verdict() -> None:
    assert not find_deleted_dots(value(OLD), value(OLD), lambda dot: True)
    assert not find_deleted_dots(value(NEW, 2), value(OLD, 1), lambda dot: True)
    assert not find_deleted_dots(siblings(NEW, cover=(OLD,)), siblings(OLD), lambda dot: True)


def test_the_living_siblings_stay() -> None:
    theirs = siblings(OLD, NEW)
    left = without_deleted(theirs, {OLD})
    assert isinstance(left, MvRegister)
    assert left.dots() == (NEW,)
    assert left.cover == theirs.cover
    assert without_deleted(theirs, {OLD, NEW}) is None
    assert without_deleted(value(OLD), {OLD}) is None
    assert without_deleted(value(OLD), {NEW}) == value(OLD)


@LAWS
@given(st.sampled_from(Kind), st.data())
def test_a_grave_kills_the_write_wherever_it_is_merged(kind: Kind, data: st.DataObject) -> None:
    entry: Entry = data.draw(ENTRIES[kind])
    dead = data.draw(st.sets(st.sampled_from(entry.dots()))) if entry.dots() else set()
    buried = with_tombstones(entry, dead)
    for merged in (merge_entries(entry, buried), merge_entries(buried, entry)):
        assert merged == buried
    if isinstance(buried, MvRegister):
        assert all(sibling.value is None for sibling in buried.siblings if sibling.dot in dead)
    elif isinstance(buried, LwwRegister) and buried.dot in dead:
        assert buried.is_tombstone
    elif isinstance(buried, CounterEntry):
        assert all(part.is_dead for part in buried.parts if part.dot in dead)
