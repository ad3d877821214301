"""A version names the writes that it has overtaken, and no others."""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import ReplicaId
from kvgossip.model.superseded_dots import OVERTAKEN_MAX, trail_of

R1, R2 = ReplicaId(1), ReplicaId(2)


def kv(counter, stamp=None, replica=R1):
    return LwwRegister(Dot(replica, counter), Stamp(counter if stamp is None else stamp), Value(b"x"))


def mv(*counters, seen):
    siblings = tuple(
        Sibling(Dot(R1, counter), Stamp(counter), Value(b"%d" % counter)) for counter in counters
    )
    return MvRegister(VersionVector.up_to([Dot(R1, seen)]), siblings)


def test_a_chain_of_versions_names_all_that_went_before():
    trail = trail_of(kv(1))
    for counter in (2, 5, 6):
        trail = trail_of(kv(counter)).after(trail)
    assert trail.overtaken == tuple(Dot(R1, counter) for counter in (1, 2, 5))


def test_a_version_with_an_earlier_stamp_has_overtaken_nothing():
    """A node that has lost the row writes without knowing of it."""
    assert trail_of(kv(2, stamp=1)).after(trail_of(kv(1, stamp=9))).overtaken == ()


def test_siblings_are_overtaken_by_who_has_seen_them():
    both = trail_of(mv(1, 2, seen=2))
    assert trail_of(mv(3, seen=3)).after(both).overtaken == (Dot(R1, 1), Dot(R1, 2))
    assert trail_of(mv(3, seen=1)).after(both).overtaken == ()


def test_a_key_that_is_written_without_a_break_names_the_latest_ones():
    trail = trail_of(kv(1))
    for counter in range(2, 1_000):
        trail = trail_of(kv(counter)).after(trail)
    assert trail.overtaken == tuple(Dot(R1, counter) for counter in range(999 - OVERTAKEN_MAX, 999))
