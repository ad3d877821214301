"""Which tombstones a frontier retires, and how frontiers follow each other."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_MAX, Stamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.gc.horizon import FIRST, NO_FRONTIER, NUMBER_MAX, GcHorizon
from kvgossip.model.ids import ReplicaId
from tests.model.strategies import LAWS, clocks, mutated, stamps

R1, R2 = ReplicaId(1), ReplicaId(2)
frontiers = st.builds(GcHorizon, st.integers(1, 3), clocks, stamps)


def seen(*dots: Dot) -> NodeClock:
    return NodeClock().with_dots(dots)


@LAWS
@given(frontiers)
def test_what_is_encoded_is_decoded(frontier: GcHorizon) -> None:
    assert GcHorizon.decode(frontier.encode()) == frontier


@LAWS
@given(st.data())
def test_decoding_is_total_and_accepts_canonical_bytes_only(data: st.DataObject) -> None:
    raw = data.draw(st.binary(max_size=80) | mutated(frontiers.map(GcHorizon.encode)))
    try:
        frontier = GcHorizon.decode(raw)
    except EncodingError:
        return
    assert frontier.encode() == raw


def test_bytes_on_the_disk_and_on_the_wire_stay_what_they_are() -> None:
    frontier = GcHorizon(2, seen(Dot(R1, 1), Dot(R1, 2)), Stamp(5))
    assert frontier.encode().hex() == f"0100000002{5:016x}{encode_clock(frontier.seen).hex()}"


@pytest.mark.parametrize(("number", "until"), [(0, 0), (1, STAMP_MAX + 1)])
def test_a_frontier_without_a_number_or_with_an_impossible_time_is_refused(number: int, until: int) -> None:
    with pytest.raises(EncodingError):
        GcHorizon.decode(GcHorizon(number, until=Stamp(until)).encode())


@LAWS
@given(frontiers, frontiers)
def test_names_tell_frontiers_apart_and_the_later_one_is_greater(one: GcHorizon, other: GcHorizon) -> None:
    assert (one.name == other.name) == (one == other)
    if one.number < other.number:
        assert one.name < other.name
    assert one.name > NO_FRONTIER
    assert one.name < GcHorizon(NUMBER_MAX).name < 1 << 64


def test_a_tombstone_retires_when_all_have_had_it_and_its_time_is_past() -> None:
    frontier = GcHorizon(2, seen(Dot(R1, 1)), until=Stamp(9))
    assert frontier.retires(LwwRegister(Dot(R1, 1), Stamp(9), None))
    assert not frontier.retires(LwwRegister(Dot(R1, 1), Stamp(9), Value(b"v")))
    assert not frontier.retires(LwwRegister(Dot(R1, 1), Stamp(10), None)), (
        "a later write might lose to nothing"
    )
    assert not frontier.retires(LwwRegister(Dot(R1, 2), Stamp(9), None)), "somebody has not had it"


def test_of_an_mv_entry_all_must_have_had_every_write_that_it_covers() -> None:
    deleted = Sibling(Dot(R1, 2), Stamp(1), None)
    entry = MvRegister(VersionVector.up_to([Dot(R1, 2), Dot(R2, 3)]), (deleted,))
    assert GcHorizon(2, seen(Dot(R1, 2), Dot(R2, 3)), until=Stamp(9)).retires(entry)
    assert not GcHorizon(2, seen(Dot(R1, 2)), until=Stamp(9)).retires(entry)


def test_the_first_frontier_forgets_nothing_and_asks_for_nothing() -> None:
    assert not FIRST.retires(LwwRegister(Dot(R1, 1), Stamp(1), None))
    assert NodeClock().includes(FIRST.seen)
