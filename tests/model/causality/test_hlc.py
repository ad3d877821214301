"""Hybrid logical clock timestamps, including the well-known edge cases."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import (
    TIMESTAMP_MAX,
    TIMESTAMP_ZERO,
    Timestamp,
    format_timestamp,
    next_timestamp,
    observe_timestamp,
    timestamp_at,
    timestamp_ms,
)
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.ids import Kind, ReplicaId
from tests.model.strategies import KEYS, LAWS

WALL_MS = 1_700_000_000_000
wall_times = st.integers(0, 3).map(lambda ms: WALL_MS + ms)
DOT = Dot(ReplicaId(1), 1)


@LAWS
@given(st.lists(wall_times, max_size=20))
def test_local_timestamps_increase_for_any_wall_clock(walls_ms: list[int]) -> None:
    last = TIMESTAMP_ZERO
    for wall_ms in walls_ms:
        timestamp = next_timestamp(last, wall_ms=wall_ms)
        assert timestamp > last
        assert timestamp_ms(timestamp) >= wall_ms
        last = timestamp


def test_logical_counter_carries_into_milliseconds_when_the_wall_clock_stalls() -> None:
    last = timestamp_at(WALL_MS)
    for _ in range(70_000):
        timestamp = next_timestamp(last, wall_ms=WALL_MS)
        assert timestamp > last
        last = timestamp
    assert timestamp_ms(last) == WALL_MS + 1
    assert format_timestamp(last) == f"{WALL_MS + 1}.{70_000 - 65_536}"


def test_restart_after_a_backward_clock_jump_reissues_no_timestamp() -> None:
    persisted = next_timestamp(TIMESTAMP_ZERO, wall_ms=WALL_MS)
    assert next_timestamp(persisted, wall_ms=WALL_MS - 3_600_000) == persisted + 1


def test_write_exceeds_the_replaced_timestamp_even_if_that_is_in_the_future() -> None:
    future = timestamp_at(WALL_MS + 86_400_000)
    assert next_timestamp(TIMESTAMP_ZERO, wall_ms=WALL_MS, above=future) == future + 1


def test_remote_timestamp_advances_the_clock_up_to_the_drift_limit() -> None:
    def observe(seen: Timestamp) -> Timestamp:
        return observe_timestamp(timestamp_at(WALL_MS), seen, wall_ms=WALL_MS, drift_ms_max=5_000)

    at_limit = Timestamp(timestamp_at(WALL_MS + 5_001) - 1)
    assert observe(timestamp_at(WALL_MS - 1)) == timestamp_at(WALL_MS)
    assert observe(at_limit) == at_limit
    assert observe(Timestamp(at_limit + 1)) == timestamp_at(WALL_MS)


@LAWS
@given(st.integers(0, 10).map(Timestamp), st.integers(0, 10).map(Timestamp), st.integers(0, 1))
def test_observing_never_turns_the_clock_back(last: Timestamp, seen: Timestamp, wall_ms: int) -> None:
    assert observe_timestamp(last, seen, wall_ms=wall_ms, drift_ms_max=0) >= last


def test_stamps_are_strings_for_javascript() -> None:
    assert format_timestamp(Timestamp((WALL_MS << 16) + 7)) == "1700000000000.7"


def test_timestamps_are_valid_only_until_the_year_3000() -> None:
    """A node rejects timestamps that it could not issue itself, because no write could supersede them."""
    assert timestamp_ms(TIMESTAMP_MAX) == TIMESTAMP_MS_MAX - 1
    for timestamp, is_accepted in (
        (TIMESTAMP_MAX, True),
        (Timestamp(TIMESTAMP_MAX + 1), False),
        (Timestamp((1 << 64) - 1), False),
    ):
        kv = encode_entry(LwwRegister(DOT, timestamp, Value(b"a")))
        mv = encode_entry(mv_of(Sibling(DOT, timestamp, None)))
        for kind, data in ((Kind.KV, kv), (Kind.MV, mv)):
            if is_accepted:
                assert decode_entry(KEYS[kind], data).timestamp == timestamp
                continue
            with pytest.raises(EncodingError, match="year 3000"):
                decode_entry(KEYS[kind], data)


def mv_of(sibling: Sibling) -> MvRegister:
    return MvRegister(VersionVector.up_to([sibling.dot]), (sibling,))
