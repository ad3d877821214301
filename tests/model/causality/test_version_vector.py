"""Covers: sets of dots with a vector and a cloud."""

from hypothesis import given
from hypothesis import strategies as st

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.ids import ReplicaId
from tests.model.strategies import LAWS, covers, dots, replicas

A, B = ReplicaId(1), ReplicaId(2)


def dots_of(cover: VersionVector) -> set[Dot]:
    return {
        Dot(r, c) for r, runs in cover.runs.items() for first, last in runs for c in range(first, last + 1)
    }


@LAWS
@given(covers, covers, covers)
def test_the_join_of_covers_is_the_union_of_their_dots(
    a: VersionVector, b: VersionVector, c: VersionVector
) -> None:
    assert dots_of(a.join(b)) == dots_of(a) | dots_of(b)
    assert a.join(b) == b.join(a)
    assert a.join(b).join(c) == a.join(b.join(c))
    assert (a.join(b) is a) == a.includes(b) == (dots_of(a) >= dots_of(b))
    a.join(b).check_invariants()


@LAWS
@given(covers, dots, replicas, st.integers(1, 4), st.integers(0, 3))
def test_a_cover_holds_what_was_put_into_it(
    a: VersionVector, dot: Dot, r: ReplicaId, first: int, more: int
) -> None:
    assert a.covers(dot) == (dot in dots_of(a))
    assert dots_of(a.with_dots([dot])) == dots_of(a) | {dot}
    run = {Dot(r, c) for c in range(first, first + more + 1)}
    assert dots_of(a.with_run(r, first, first + more)) == dots_of(a) | run
    assert a.greatest(r) == max((c for replica, c in dots_of(a) if replica == r), default=0)
    assert set(a.last_dots()) == {d for d in dots_of(a) if Dot(d.writer, d.counter + 1) not in dots_of(a)}


@LAWS
@given(covers)
def test_vector_and_cloud_are_the_whole(a: VersionVector) -> None:
    again = VersionVector.up_to(a.vector)
    assert (again == a) == (not a.cloud)
    for replica, first, last in a.cloud:
        assert not a.covers(Dot(replica, first - 1)), "a run that touches the one before it has melted"
        again = again.with_run(replica, first, last)
    assert again == a


def test_a_cloud_melts_when_what_is_missing_arrives() -> None:
    cover = VersionVector.up_to([Dot(A, 2)]).with_run(A, 4, 6)
    assert cover.cloud == ((A, 4, 6),)
    assert cover.with_dots([Dot(A, 3)]) == VersionVector.up_to([Dot(A, 6)])


def test_a_bounded_cover_drops_the_lowest_runs_and_keeps_the_newest_of_its_writer() -> None:
    cover = VersionVector().with_dots([Dot(A, 3)]).with_dots(Dot(B, c) for c in (10, 20, 30))
    assert cover.bounded(4, newest_of=A) is cover
    bounded = cover.bounded(2, newest_of=A)
    assert bounded.cloud == ((A, 3, 3), (B, 30, 30))
    assert cover.includes(bounded)
