"""Version vectors with a dot cloud, checked against a naive set of dots."""

from hypothesis import given
from hypothesis import strategies as st

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.ids import ReplicaId
from tests.model.strategies import LAWS, dots, replicas, version_vectors

A, B = ReplicaId(1), ReplicaId(2)


def dots_of(version_vector: VersionVector) -> set[Dot]:
    return {
        Dot(r, c)
        for r, intervals in version_vector.intervals.items()
        for first, last in intervals
        for c in range(first, last + 1)
    }


@LAWS
@given(version_vectors, version_vectors, version_vectors)
def test_join_is_the_union_of_dots(a: VersionVector, b: VersionVector, c: VersionVector) -> None:
    assert dots_of(a.join(b)) == dots_of(a) | dots_of(b)
    assert a.join(b) == b.join(a)
    assert a.join(b).join(c) == a.join(b.join(c))
    assert (a.join(b) is a) == a.includes(b) == (dots_of(a) >= dots_of(b))
    a.join(b).check_invariants()


@LAWS
@given(version_vectors, dots, replicas, st.integers(1, 4), st.integers(0, 3))
def test_queries_and_additions_match_the_set_of_dots(
    a: VersionVector, dot: Dot, r: ReplicaId, first: int, more: int
) -> None:
    assert a.covers(dot) == (dot in dots_of(a))
    assert dots_of(a.with_dots([dot])) == dots_of(a) | {dot}
    interval = {Dot(r, c) for c in range(first, first + more + 1)}
    assert dots_of(a.with_interval(r, first, first + more)) == dots_of(a) | interval
    assert a.max_counter(r) == max((c for replica, c in dots_of(a) if replica == r), default=0)
    assert set(a.last_dots()) == {d for d in dots_of(a) if Dot(d.writer, d.counter + 1) not in dots_of(a)}


@LAWS
@given(version_vectors)
def test_vector_and_cloud_together_contain_every_dot(a: VersionVector) -> None:
    rebuilt = VersionVector.up_to(a.vector)
    assert (rebuilt == a) == (not a.cloud)
    for replica, first, last in a.cloud:
        assert not a.covers(Dot(replica, first - 1)), "a run that touches the one before it has melted"
        rebuilt = rebuilt.with_interval(replica, first, last)
    assert rebuilt == a


def test_cloud_compacts_into_the_vector_when_the_gap_is_filled() -> None:
    version_vector = VersionVector.up_to([Dot(A, 2)]).with_interval(A, 4, 6)
    assert version_vector.cloud == ((A, 4, 6),)
    assert version_vector.with_dots([Dot(A, 3)]) == VersionVector.up_to([Dot(A, 6)])


def test_bounding_drops_the_lowest_intervals_but_keeps_the_writers_newest() -> None:
    version_vector = VersionVector().with_dots([Dot(A, 3)]).with_dots(Dot(B, c) for c in (10, 20, 30))
    assert version_vector.bounded(4, newest_of=A) is version_vector
    bounded = version_vector.bounded(2, newest_of=A)
    assert bounded.cloud == ((A, 3, 3), (B, 30, 30))
    assert version_vector.includes(bounded)
