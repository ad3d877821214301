"""Which sessions the responder admits, and what it serves them, with the test in the role of initiator."""

import pytest
from msgspec import structs

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.repair.clock_swap import CLOCK_PART_REPLICAS
from kvgossip.replica.repair.responder import PATIENCE_MS, ExchangeResponder
from kvgossip.wire.messages import (
    ClockShare,
    ClockShared,
    DeltaOpen,
    DeltaOpened,
    ExchangeOpen,
    ExchangeOpened,
    ExchangeOver,
    ExchangeRequest,
    Fetch,
    Fetched,
    Message,
)
from tests.replica.manual_replica import with_tuning
from tests.replica.stores import ExchangePeer, assert_converged, exchange_once

A, B = Address("a:1"), Address("b:1")
SESSION = 1
WITH_ROWS = ExchangeOpen(SESSION, salt=0, root=1, row_count=100, clock_hash=0)
EMPTY = structs.replace(WITH_ROWS, root=0, row_count=0)


def node_with_rows(count: int = 1, **tuning: int) -> ExchangePeer:
    node = ExchangePeer(1, tuning=with_tuning(**tuning))
    node.put_many([f"k{number:03}" for number in range(count)], bytes(100))
    return node


def with_same_rows_as(node: ExchangePeer) -> ExchangeOpen:
    """Return the opening of a peer of which only the node clock differs."""
    root = node.store.tree.root
    return structs.replace(WITH_ROWS, root=root.sum, row_count=root.row_count)


def is_admitted(node: ExchangePeer, sender: Address, opening: ExchangeOpen, **limits: bool) -> bool:
    node.responder.handle_open(sender, opening, 0, may_receive=True, **limits)
    [(_, response)] = node.outbox.take()
    assert isinstance(response, ExchangeOpened | ExchangeOver)
    return isinstance(response, ExchangeOpened)


def serve(node: ExchangePeer, request: ExchangeRequest) -> Message:
    node.responder.handle_request(A, request, 0)
    [(_, response)] = node.outbox.take()
    return response


# -- admission


@pytest.mark.parametrize(("gap_ms", "reserved_for"), [(200, A), (PATIENCE_MS, None)])
def test_the_slot_is_reserved_only_for_a_peer_that_has_kept_asking(
    gap_ms: int, reserved_for: Address | None
) -> None:
    sessions = node_with_rows().responder.sessions
    for now_ms in range(0, PATIENCE_MS + 1, gap_ms):
        sessions.record_refused(A, now_ms)
    assert sessions.next_in_line(PATIENCE_MS) == reserved_for


@pytest.mark.parametrize("is_first", [False, True])
@pytest.mark.parametrize("is_empty", [False, True], ids=["same rows", "no rows"])
def test_session_that_cannot_push_runs_beside_one_that_can(is_empty: bool, is_first: bool) -> None:
    node = node_with_rows()
    other = EMPTY if is_empty else with_same_rows_as(node)
    assert is_admitted(node, A, other if is_first else WITH_ROWS)
    assert is_admitted(node, B, WITH_ROWS if is_first else other)


@pytest.mark.parametrize("uses_own_limit", [False, True])
def test_empty_peers_take_turns_only_if_each_would_use_up_the_limit_of_this_node(
    uses_own_limit: bool,
) -> None:
    node = node_with_rows()
    assert is_admitted(node, A, EMPTY, is_limited=True, uses_own_limit=uses_own_limit)
    assert is_admitted(node, B, EMPTY, is_limited=True, uses_own_limit=uses_own_limit) != uses_own_limit


@pytest.mark.parametrize(
    ("is_holder_limited", "is_limited", "takes_second_slot"),
    [(False, False, False), (False, True, False), (True, False, True), (True, True, False)],
)
def test_only_an_unlimited_session_may_push_beside_a_limited_one(
    is_holder_limited: bool, is_limited: bool, takes_second_slot: bool
) -> None:
    node = node_with_rows()
    assert is_admitted(node, A, WITH_ROWS, is_limited=is_holder_limited)
    assert is_admitted(node, B, WITH_ROWS, is_limited=is_limited) == takes_second_slot


@pytest.mark.parametrize("has_more_parts", ["initiator", "responder"])
def test_session_is_not_evicted_between_the_parts_of_a_clock(has_more_parts: str) -> None:
    node = node_with_rows(exchange_sessions_max=1)
    if has_more_parts == "responder":
        node.clock = node.clock.with_dots([Dot(ReplicaId(2 + i), 1) for i in range(CLOCK_PART_REPLICAS)])
    opening = with_same_rows_as(node)
    assert is_admitted(node, A, opening)
    # The responder cannot know that the initiator's clock has several parts until the second one arrives.
    index = 0 if has_more_parts == "responder" else 1
    assert isinstance(serve(node, ClockShare(SESSION, 1, index, b"", opening.root)), ClockShared)
    assert not is_admitted(node, B, opening)
    assert isinstance(serve(node, ClockShare(SESSION, 2, index + 1, b"", opening.root)), ClockShared)


# -- full disks


def test_no_value_is_withheld_from_a_full_disk_if_no_clock_swap_could_reveal_that() -> None:
    """With equal clocks, the initiator would take the incomplete repair for a complete one."""
    node, initiator = node_with_rows(5), ExchangePeer(2)
    node.responder = ExchangeResponder(
        store=node.store,
        load=node.load,
        read_clock=node.read_clock,
        tuning=node.tuning,
        outbox=node.outbox,
        has_full_disk=lambda _: True,
    )
    initiator.clock = node.clock
    exchange_once(initiator, node)
    assert_converged(initiator, node)


# -- delta transfers


DELTA_OPEN = DeltaOpen(SESSION, 1, encode_clock(NodeClock()), after=b"")
DELTA_ROWS = 100


def node_in_delta_transfer(**tuning: int) -> ExchangePeer:
    node = node_with_rows(DELTA_ROWS, **tuning)
    node.responder.delta_state.dots_min = 1
    assert is_admitted(node, A, WITH_ROWS)
    opened = serve(node, DELTA_OPEN)
    assert isinstance(opened, DeltaOpened)
    assert opened.entry_count == DELTA_ROWS
    return node


def pull(node: ExchangePeer, bytes_max: int) -> Fetched:
    fetched = serve(node, Fetch(SESSION, 2, b"", b"", bytes_max, is_delta=True))
    assert isinstance(fetched, Fetched)
    return fetched


def test_duplicate_delta_open_does_not_restart_the_scan() -> None:
    node = node_in_delta_transfer()
    first = pull(node, 2_000)
    serve(node, DELTA_OPEN)
    keys = [entry.key for entry in first.entries + pull(node, 2_000).entries]
    assert 0 < len(first.entries) < len(keys)
    assert keys == sorted(node.rows())[: len(keys)]


@pytest.mark.parametrize(("requested", "expected"), [(2_000, 2_000), (0, 8_000), (100_000, 8_000)])
def test_delta_response_fills_the_requested_size_up_to_the_batch_size(requested: int, expected: int) -> None:
    entries = pull(node_in_delta_transfer(batch_bytes_max=8_000), requested).entries
    sizes = [len(entry.key) + len(entry.data) for entry in entries]
    assert sum(sizes[:-1]) < expected <= sum(sizes)
