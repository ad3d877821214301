"""The encoding and ordering of GC horizons, and which tombstones they allow to be collected."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.gc.horizon import HORIZON_NUMBER_MAX, INITIAL_HORIZON, NO_HORIZON, GcHorizon
from kvgossip.model.ids import ReplicaId
from tests.model.strategies import LAWS, clocks, mutated, timestamps

R1, R2 = ReplicaId(1), ReplicaId(2)
horizons = st.builds(GcHorizon, st.integers(1, 3), clocks, timestamps)


def seen(*dots: Dot) -> NodeClock:
    return NodeClock().with_dots(dots)


@LAWS
@given(horizons)
def test_horizon_round_trips(gc_horizon: GcHorizon) -> None:
    assert GcHorizon.decode(gc_horizon.encode()) == gc_horizon


@LAWS
@given(st.data())
def test_decoding_is_total_and_accepts_canonical_bytes_only(data: st.DataObject) -> None:
    raw = data.draw(st.binary(max_size=80) | mutated(horizons.map(GcHorizon.encode)))
    try:
        gc_horizon = GcHorizon.decode(raw)
    except EncodingError:
        return
    assert gc_horizon.encode() == raw


def test_horizon_encoding_is_stable() -> None:
    gc_horizon = GcHorizon(2, seen(Dot(R1, 1), Dot(R1, 2)), Timestamp(5))
    assert gc_horizon.encode().hex() == f"0100000002{5:016x}{encode_clock(gc_horizon.seen).hex()}"


@pytest.mark.parametrize(("number", "until"), [(0, 0), (1, TIMESTAMP_MAX + 1)])
def test_horizon_with_number_0_or_an_invalid_timestamp_is_rejected(number: int, until: int) -> None:
    with pytest.raises(EncodingError):
        GcHorizon.decode(GcHorizon(number, stable_timestamp=Timestamp(until)).encode())


@LAWS
@given(horizons, horizons)
def test_ids_are_unique_and_increase_with_the_horizon_number(first: GcHorizon, second: GcHorizon) -> None:
    assert (first.id == second.id) == (first == second)
    if first.number < second.number:
        assert first.id < second.id
    assert first.id > NO_HORIZON
    assert first.id < GcHorizon(HORIZON_NUMBER_MAX).id < 1 << 64


def test_tombstone_is_collectable_once_its_dot_and_timestamp_are_within_the_horizon() -> None:
    gc_horizon = GcHorizon(2, seen(Dot(R1, 1)), stable_timestamp=Timestamp(9))
    assert gc_horizon.can_collect(LwwRegister(Dot(R1, 1), Timestamp(9), None))
    assert not gc_horizon.can_collect(LwwRegister(Dot(R1, 1), Timestamp(9), Value(b"v")))
    assert not gc_horizon.can_collect(LwwRegister(Dot(R1, 1), Timestamp(10), None)), (
        "a later write might lose to nothing"
    )
    assert not gc_horizon.can_collect(LwwRegister(Dot(R1, 2), Timestamp(9), None)), "somebody has not had it"


def test_mv_tombstone_needs_its_version_vector_within_the_horizon() -> None:
    deleted = Sibling(Dot(R1, 2), Timestamp(1), None)
    entry = MvRegister(VersionVector.up_to([Dot(R1, 2), Dot(R2, 3)]), (deleted,))
    assert GcHorizon(2, seen(Dot(R1, 2), Dot(R2, 3)), stable_timestamp=Timestamp(9)).can_collect(entry)
    assert not GcHorizon(2, seen(Dot(R1, 2)), stable_timestamp=Timestamp(9)).can_collect(entry)


def test_initial_horizon_collects_nothing_and_requires_nothing() -> None:
    assert not INITIAL_HORIZON.can_collect(LwwRegister(Dot(R1, 1), Timestamp(1), None))
    assert NodeClock().includes(INITIAL_HORIZON.seen)


def test_format_with_expiry_times_is_rejected_if_they_are_zero() -> None:
    gc_horizon = GcHorizon(2, expired_ms=0xABCD)
    assert GcHorizon.decode(gc_horizon.encode()) == gc_horizon
    with pytest.raises(EncodingError):
        GcHorizon.decode(gc_horizon.encode().replace(b"\xab\xcd", b"\0\0"))
