"""A request for one key fetches only its rows, and falls back to the clock where those prove nothing."""

import pytest
from msgspec import structs

from kvgossip.config import CHUNK_BYTES
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_key
from kvgossip.replica.quorums import read_quorum
from kvgossip.replica.quorums.row_polls import must_catch_up
from kvgossip.replica.writes.operations import Condition, Increment, Touch, Write
from kvgossip.wire import codec, messages
from kvgossip.wire.handling import Lane
from kvgossip.wire.messages import lane_of
from tests.replica.manual_replica import carries_data, is_a, is_gossip, kv, run
from tests.replica.quorums.requests import MAJORITY, quiet_cluster, run_until_done

KEY = kv("k")


def behind(body=b"new"):
    nodes = quiet_cluster(2)
    nodes[1].write(kv("unrelated"), b"1")
    nodes[1].write(KEY, body)
    return nodes


def read(nodes, key=KEY, drops=carries_data):
    """Return the report, and all messages that were sent for it."""
    reader, sent = nodes[0], []
    ticket = reader.replica.catch_up_with(MAJORITY, reader.now, wait_ms=1_000, keys=(key,))
    reader.perform_effects()
    report = run_until_done(
        nodes, reader, ticket, drops=lambda s: sent.append(codec.decode(s.data)) or drops(s)
    )
    assert not reader.replica._components.row_polls._polls
    return report, sent


def of_type(sent, kind):
    return [message for message in sent if isinstance(message, kind)]


@pytest.mark.parametrize("size", [1, 3 * CHUNK_BYTES])
def test_read_fetches_its_row_once_and_nothing_else(size):
    nodes = behind(b"x" * size)
    assert read(nodes)[0].is_goal_reached
    assert (nodes[0].bodies(KEY), nodes[0].bodies(kv("unrelated"))) == ([b"x" * size], [])
    for key in (KEY, kv("absent")):
        report, sent = read(nodes, key)
        (response,) = of_type(sent, messages.RowTold)
        assert (report.is_goal_reached, response.entries, response.offers) == (True, (), ())


@pytest.mark.parametrize(("size", "lane"), [(10_000, Lane.CONTROL), (20_000, Lane.WRITES)])
def test_small_row_overtakes_queued_pushes(size, lane):
    (response,) = of_type(read(behind(b"x" * size))[1], messages.RowTold)
    assert lane_of(response) is lane


def test_large_row_overtakes_queued_transfers():
    nodes = quiet_cluster(2)
    for key in (*(kv(f"large/{number}") for number in range(6)), KEY):
        nodes[1].write(key, b"x" * 15 * CHUNK_BYTES)
    offers = tuple(nodes[1].replica._components.chunk_server.load(kv(f"large/{n}"), 0) for n in range(6))
    nodes[1].sends = []
    nodes[0].receive(nodes[1], messages.RumorPush(1, (), offers))
    held, nodes[0].sends = nodes[0].sends, []
    ticket = nodes[0].replica.catch_up_with(MAJORITY, nodes[0].now, wait_ms=1_000, keys=(KEY,))
    nodes[0].perform_effects()
    run(nodes, 30, drops=carries_data)
    nodes[0].sends += held
    asked = []

    def record(send):
        asked.extend(ask.key for ask in of_type([codec.decode(send.data)], messages.ChunkAsk))
        return carries_data(send)

    assert run_until_done(nodes, nodes[0], ticket, drops=record).is_goal_reached
    assert kv("large/5") not in asked[: asked.index(KEY)]


def test_rows_are_polled_with_the_clocks_while_a_backlog_lasts():
    nodes, no_clocks = behind(), is_a(messages.RumorPush, messages.ExchangeOpen, messages.HandoverTold)
    assert not read(nodes, drops=no_clocks)[0].is_goal_reached
    read(nodes, drops=is_a(messages.RumorPush, messages.ExchangeOpen, messages.RowTold))
    assert read(nodes, drops=no_clocks)[0].is_goal_reached
    run(nodes, read_quorum.BACKLOG_MS)
    assert not of_type(read(nodes, drops=no_clocks)[1], messages.RowAsk)


def test_current_node_polls_no_rows():
    report, sent = read(quiet_cluster(2))
    assert report.is_goal_reached
    assert not of_type(sent, messages.RowAsk)


def test_lost_response_is_requested_again():
    losses = iter([True])
    report, sent = read(
        behind(),
        drops=lambda s: carries_data(s) or (is_a(messages.RowTold)(s) and next(losses, False)),
    )
    assert (report.is_goal_reached, len(of_type(sent, messages.RowAsk))) == (True, 2)


def test_write_that_was_applied_and_is_gone_is_neither_restored_nor_counted():
    reader, writer = nodes = behind()
    reader.replica.group_commit.stage_dots(writer.replica.rows.get(KEY).dots())
    reader.write(kv("commit"), b"1")
    report, _ = read(nodes)
    assert (report.is_goal_reached, reader.bodies(KEY)) == (False, [])


def test_row_that_does_not_fit_on_the_disk_is_not_counted(monkeypatch):
    nodes = behind()
    monkeypatch.setattr(type(nodes[0].replica.group_commit), "disk_full_reason", "no space")
    assert not read(nodes)[0].is_goal_reached


@pytest.mark.parametrize("cause", ["incomplete copy", "other horizon"])
def test_only_the_clock_counts_where_rows_prove_nothing(cause):
    nodes = behind()
    polls = nodes[0].replica._components.row_polls
    if cause == "incomplete copy":
        polls._is_incomplete = lambda: True
    else:
        handle = polls.handle_response
        polls.handle_response = lambda sender, response, *rest, **options: handle(
            sender, structs.replace(response, gc_horizon_id=1), *rest, **options
        )
    began_ms = nodes[0].now.monotonic_ms
    report, sent = read(nodes)
    assert nodes[0].now.monotonic_ms - began_ms >= 1_000
    assert (report.is_behind, nodes[0].bodies(KEY)) == (True, [])
    assert bool(of_type(sent, messages.RowAsk)) == (cause == "other horizon")
    assert any(read(nodes, drops=is_gossip)[0].is_goal_reached for _ in range(5))
    assert nodes[0].bodies(kv("unrelated")) == [b"1"]


def test_silent_peer_does_not_count():
    assert not read(behind()[:1])[0].is_goal_reached


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (Write(KEY, Value(b"")), False),
        (Increment(KEY, 1), False),
        (Write(KEY, Value(b""), condition=Condition(("*",))), True),
        (Increment(KEY, 1, condition=Condition(("*",))), True),
        (Increment(KEY, 1, idempotency_key=kv("record")), True),
        (Touch(KEY, 0), True),
        (Touch(make_key(Kind.SET, b"s"), 0), True),
        (Increment(KEY, 1, expires_ms=1), True),
        (Write(KEY, None), True),
    ],
)
def test_only_a_write_that_depends_on_its_key_catches_up(change, expected):
    assert must_catch_up(change) == expected
