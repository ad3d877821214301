"""When an entry has to be looked at again."""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import stamp_at
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.deadline import NEVER, TOMBSTONE, gc_deadline_of
from kvgossip.model.ids import ReplicaId

R1 = ReplicaId(1)


def siblings(*values: Value | None) -> MvRegister:
    made = [Sibling(Dot(R1, i), stamp_at(i * 100), value) for i, value in enumerate(values, 1)]
    return MvRegister(VersionVector.up_to([Dot(R1, len(values))]), tuple(made))


def test_a_value_is_due_when_it_expires_and_a_tombstone_by_its_time() -> None:
    stamp = stamp_at(700)
    assert gc_deadline_of(LwwRegister(Dot(R1, 1), stamp, Value(b"v"))) == NEVER
    assert gc_deadline_of(LwwRegister(Dot(R1, 1), stamp, Value(b"v", "", 900))) == 900
    assert gc_deadline_of(LwwRegister(Dot(R1, 1), stamp, None)) == TOMBSTONE | 700


def test_siblings_are_due_when_the_first_of_them_expires() -> None:
    assert gc_deadline_of(siblings(Value(b"a"), None)) == NEVER
    assert gc_deadline_of(siblings(Value(b"a", "", 900), Value(b"b", "", 800), Value(b"c"), None)) == 800
    assert gc_deadline_of(siblings(None, None)) == TOMBSTONE | 200


def test_all_tombstones_come_behind_all_values() -> None:
    last = (1 << 48) - 1
    assert gc_deadline_of(LwwRegister(Dot(R1, 1), stamp_at(0), Value(b"v", "", last))) < TOMBSTONE
    assert gc_deadline_of(LwwRegister(Dot(R1, 1), stamp_at(last), None)) < 1 << 64
