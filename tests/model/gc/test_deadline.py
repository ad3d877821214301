"""The GC deadlines of values, siblings and tombstones."""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_at
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.deadline import NEVER, TOMBSTONE_BIT, gc_deadline_of
from kvgossip.model.ids import ReplicaId

R1 = ReplicaId(1)


def siblings(*values: Value | None) -> MvRegister:
    items = [Sibling(Dot(R1, i), timestamp_at(i * 100), value) for i, value in enumerate(values, 1)]
    return MvRegister(VersionVector.up_to([Dot(R1, len(values))]), tuple(items))


def test_deadline_is_the_expiry_time_or_the_tombstones_timestamp() -> None:
    timestamp = timestamp_at(700)
    assert gc_deadline_of(LwwRegister(Dot(R1, 1), timestamp, Value(b"v"))) == NEVER
    assert gc_deadline_of(LwwRegister(Dot(R1, 1), timestamp, Value(b"v", "", 900))) == 900
    assert gc_deadline_of(LwwRegister(Dot(R1, 1), timestamp, None)) == TOMBSTONE_BIT | 700


def test_deadline_of_siblings_is_their_earliest_expiry() -> None:
    assert gc_deadline_of(siblings(Value(b"a"), None)) == NEVER
    assert gc_deadline_of(siblings(Value(b"a", "", 900), Value(b"b", "", 800), Value(b"c"), None)) == 800
    assert gc_deadline_of(siblings(None, None)) == TOMBSTONE_BIT | 200


def test_tombstone_deadlines_sort_after_all_expiry_times() -> None:
    last = (1 << 48) - 1
    assert gc_deadline_of(LwwRegister(Dot(R1, 1), timestamp_at(0), Value(b"v", "", last))) < TOMBSTONE_BIT
    assert gc_deadline_of(LwwRegister(Dot(R1, 1), timestamp_at(last), None)) < 1 << 64
