"""A version lists exactly the in-flight writes that it has superseded."""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import ReplicaId
from kvgossip.model.version_lineage import SUPERSEDED_DOTS_MAX, lineage_of

R1, R2 = ReplicaId(1), ReplicaId(2)


def kv(counter, timestamp=None, replica=R1):
    return LwwRegister(
        Dot(replica, counter), Timestamp(counter if timestamp is None else timestamp), Value(b"x")
    )


def mv(*counters, seen):
    siblings = tuple(
        Sibling(Dot(R1, counter), Timestamp(counter), Value(b"%d" % counter)) for counter in counters
    )
    return MvRegister(VersionVector.up_to([Dot(R1, seen)]), siblings)


def test_chain_of_versions_lists_its_latest_predecessors():
    for counters, listed in (
        ((2, 5, 6), (1, 2, 5)),
        (range(2, 1_000), range(999 - SUPERSEDED_DOTS_MAX, 999)),
    ):
        version = lineage_of(kv(1))
        for counter in counters:
            version = lineage_of(kv(counter)).replacing(version)
        assert version.superseded == tuple(Dot(R1, counter) for counter in listed)


def test_version_with_an_earlier_timestamp_supersedes_nothing():
    """This happens when a node writes to a row that it has lost."""
    assert lineage_of(kv(2, timestamp=1)).replacing(lineage_of(kv(1, timestamp=9))).superseded == ()


def test_siblings_are_superseded_only_by_a_write_that_saw_them():
    both = lineage_of(mv(1, 2, seen=2))
    assert lineage_of(mv(3, seen=3)).replacing(both).superseded == (Dot(R1, 1), Dot(R1, 2))
    assert lineage_of(mv(3, seen=1)).replacing(both).superseded == ()
