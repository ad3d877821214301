"""Both nodes log a repair once, and routine exchanges under load do not flood the log."""

import pytest

from kvgossip.config import Mechanism, Tuning
from kvgossip.replica.repair.repair_log import (
    BURST,
    HEAL_MS,
    LARGE_REPAIR_ENTRIES,
    Outcome,
    RepairLog,
    RepairTally,
)
from kvgossip.replica.repair.responder import ExchangeResponder
from kvgossip.replica.replica import REFRESH_MS
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import is_exchange_open, kv, roots, run, start_cluster, write_keys
from tests.replica.stores import ExchangePeer, exchange_once

TUNING = Tuning(mechanism=Mechanism.ANTI_ENTROPY, exchange_interval_ms=3_600_000)


@pytest.fixture
def nodes():
    return start_cluster(2, HEAL_MS + 3_000, tuning=TUNING)


def take_repairs(node):
    repairs = [event.fields for event in node.events if event.name == "repair-ended"]
    node.events.clear()
    return repairs


def sync(nodes, drops=lambda _: False, ms=50):
    run(nodes, REFRESH_MS)
    nodes[0].replica.request_anti_entropy(nodes[0].now)
    nodes[0].perform_effects()
    for _ in range(ms):
        run(nodes, 1, drops=lambda send: drops(codec.decode(send.data)))


def use_up_routine_lines(nodes):
    for number in range(BURST + 5):
        nodes[0].write(kv(f"routine {number}"), b"v")
        sync(nodes)
    assert len(roots(nodes)) == 1
    return [len(take_repairs(node)) for node in nodes]


def test_each_node_logs_the_peer_both_directions_and_the_duration(nodes):
    first, second = nodes
    write_keys(first, [kv(f"a{n}") for n in range(3)], b"v")
    write_keys(second, [kv(f"b{n}") for n in range(5)], b"v")
    sync(nodes)
    run(nodes, 31_000)  # the responder's session expires
    for node, peer, received, sent in (first, second, 5, 3), (second, first, 3, 5):
        [repair] = take_repairs(node)
        assert 0 < repair.pop("duration_ms") <= 50
        expected = {"entries_received": received, "entries_sent": sent, "outcome": "complete"}
        assert repair == {"peer": peer.address, **expected}


def test_an_exchange_without_entries_is_not_logged(nodes):
    sync(nodes)
    assert [take_repairs(node) for node in nodes] == [[], []]


def test_routine_repairs_are_limited_but_a_large_one_is_logged(nodes):
    assert use_up_routine_lines(nodes) == [BURST] * 2
    write_keys(nodes[0], [kv(f"k{n}") for n in range(LARGE_REPAIR_ENTRIES)], b"v")
    sync(nodes, ms=100)
    assert [len(take_repairs(node)) for node in nodes] == [1, 1]


def test_rounds_that_changed_nothing_here_do_not_hide_one_that_did(nodes):
    use_up_routine_lines(nodes)
    nodes[1].write(kv("missed"), b"v")
    sync(nodes)
    assert [len(take_repairs(node)) for node in nodes] == [1, 1]


def test_even_large_repairs_are_limited_and_the_limit_recovers():
    lines = []
    log = RepairLog(lambda *_, **fields: lines.append(fields))
    for second in range(600):
        log.record(
            RepairTally("n2:1", second * 1_000, LARGE_REPAIR_ENTRIES), Outcome.COMPLETE, second * 1_000
        )
    assert len(lines) == BURST + 9


def test_a_small_repair_after_a_partition_is_logged_despite_routine_ones(nodes):
    use_up_routine_lines(nodes)
    nodes[0].write(kv("during the partition"), b"v")
    run(nodes, 30_000, drops=lambda _: True)
    run(nodes, 15_000)
    assert len(roots(nodes)) == 1
    assert [len(take_repairs(node)) for node in nodes] == [1, 1]


def test_a_repair_that_breaks_off_is_logged_as_incomplete(nodes):
    write_keys(nodes[0], [kv("k")], b"v")
    sync(nodes, drops=lambda message: isinstance(message, messages.Given))
    nodes[0].replica.exchanges.scheduler.abort_current()
    run(nodes, 2_000, drops=is_exchange_open)
    assert [take_repairs(node)[0]["outcome"] for node in nodes] == ["incomplete"] * 2


@pytest.mark.parametrize(
    ("fault", "at_initiator", "at_responder"),
    [
        ("empty initiator", "complete", "complete"),
        ("rejected push", "incomplete", "incomplete"),
        ("full initiator", "incomplete", "incomplete"),
        ("equal clocks", "complete", "unknown"),
    ],
)
def test_the_outcome_says_whether_both_directions_were_repaired(fault, at_initiator, at_responder):
    a, b, outcomes = ExchangePeer(1), ExchangePeer(2), []
    b.responder = ExchangeResponder(
        store=b.store,
        load=b.load,
        read_clock=b.read_clock,
        tuning=b.tuning,
        outbox=b.outbox,
        has_full_disk=lambda _: fault == "full initiator",
        on_ended=lambda _tally, outcome, _ms: outcomes.append(outcome),
    )
    b.put_many(["b1", "b2", "b3"])
    if fault != "empty initiator":
        a.put("a")
    if fault == "equal clocks":
        a.clock = b.clock = a.clock.join(b.clock)
    b.rejects = lambda _: fault == "rejected push"
    exchange_once(a, b)
    assert (a.exchange.outcome, outcomes) == (at_initiator, [at_responder])
