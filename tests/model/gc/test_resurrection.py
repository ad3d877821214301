"""Distinguishing new writes from writes that were deleted and garbage collected."""

from hypothesis import given
from hypothesis import strategies as st

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.counter import CounterEntry, with_shared_ttl
from kvgossip.model.crdt.entry import Entry, merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.resurrection import find_deleted_dots, with_tombstones, without_deleted
from kvgossip.model.ids import Kind, ReplicaId
from tests.model.strategies import ENTRIES, LAWS

R1, R2 = ReplicaId(1), ReplicaId(2)
OLD, NEW = Dot(R1, 1), Dot(R2, 1)


def value(dot: Dot, timestamp: int = 1) -> LwwRegister:
    return LwwRegister(dot, Timestamp(timestamp), Value(b"v"))


def siblings(*dots: Dot, superseded: tuple[Dot, ...] = ()) -> MvRegister:
    return MvRegister(
        VersionVector.up_to([*dots, *superseded]),
        tuple(Sibling(dot, Timestamp(1), Value(b"v")) for dot in dots),
    )


def test_unseen_write_is_not_deleted() -> None:
    assert not find_deleted_dots(None, value(OLD), lambda dot: False)
    assert not find_deleted_dots(None, siblings(OLD, NEW), lambda dot: False)


def test_seen_write_that_is_no_longer_stored_is_deleted() -> None:
    assert find_deleted_dots(None, value(OLD), lambda dot: dot == OLD) == {OLD}
    assert find_deleted_dots(None, siblings(OLD, NEW), lambda dot: dot == OLD) == {OLD}
    assert find_deleted_dots(value(NEW, 1), value(OLD, 2), lambda dot: dot == OLD) == {OLD}, (
        "it was deleted, and then another node rewrote the key with an earlier timestamp"
    )


def test_stored_or_superseded_write_is_not_reported() -> None:
    assert not find_deleted_dots(value(OLD), value(OLD), lambda dot: True)
    assert not find_deleted_dots(value(NEW, 2), value(OLD, 1), lambda dot: True)
    assert not find_deleted_dots(siblings(NEW, superseded=(OLD,)), siblings(OLD), lambda dot: True)


def test_removing_deleted_writes_keeps_the_other_siblings() -> None:
    remote = siblings(OLD, NEW)
    remaining = without_deleted(remote, {OLD})
    assert isinstance(remaining, MvRegister)
    assert remaining.dots() == (NEW,)
    assert remaining.version_vector == remote.version_vector
    assert without_deleted(remote, {OLD, NEW}) is None
    assert without_deleted(value(OLD), {OLD}) is None
    assert without_deleted(value(OLD), {NEW}) == value(OLD)


@LAWS
@given(st.sampled_from(Kind), st.data())
def test_generated_tombstone_deletes_the_write_in_any_merge(kind: Kind, data: st.DataObject) -> None:
    entry: Entry = data.draw(ENTRIES[kind])
    deleted = data.draw(st.sets(st.sampled_from(entry.dots()))) if entry.dots() else set()
    tombstoned = with_tombstones(entry, deleted)
    for merged in (merge_entries(entry, tombstoned), merge_entries(tombstoned, entry)):
        assert merged == tombstoned
    if isinstance(tombstoned, MvRegister):
        assert all(sibling.value is None for sibling in tombstoned.siblings if sibling.dot in deleted)
    elif isinstance(tombstoned, LwwRegister) and tombstoned.dot in deleted:
        assert tombstoned.is_tombstone
    elif isinstance(tombstoned, CounterEntry):
        assert all(shard.is_reset for shard in tombstoned.shards if shard.dot in deleted)


def test_register_inside_a_counter_is_deleted_only_if_its_value_is_gone() -> None:
    counter = with_shared_ttl(LwwRegister(OLD, Timestamp(1), Value(b"1", "", 500)))
    assert find_deleted_dots(None, counter, lambda dot: True) == {OLD}
    assert not find_deleted_dots(counter, counter, lambda dot: True)
    assert not find_deleted_dots(None, with_tombstones(counter, {OLD}), lambda dot: True)
