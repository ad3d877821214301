"""What was lost with a connection is resent on the next one, without waiting for a timeout."""

import pytest

from kvgossip.config import Mechanism, Tuning
from kvgossip.sim.experiments.harness import Harness

SOON_MS = 70
"""Shorter than any retransmission delay."""


def lose_frames(harness: Harness) -> None:
    harness.network.intercept = lambda source, target, data: None


def reconnect(harness: Harness) -> None:
    harness.network.intercept = None
    for node, peer in (harness.nodes, harness.nodes[::-1]):
        harness.cluster.feed(node, lambda replica, now, to=peer.address: replica.handle_connected(to, now))
        harness.cluster.feed(node, lambda replica, now, to=peer.address: replica.handle_reconnected(to, now))


@pytest.mark.sampled(4)
@pytest.mark.parametrize(("write_count", "duration_ms"), [(1, 500), (50, 500), (1, 1_500)])
@pytest.mark.parametrize("path", ["log", "rumors", "zones"])
def test_both_ends_resend_their_pushes(path: str, write_count: int, duration_ms: int) -> None:
    tuning = Tuning(mechanism=Mechanism.RUMORS) if path == "rumors" else Tuning()
    harness = Harness(2, 1, tuning, zones=("a", "b") if path == "zones" else ())
    lose_frames(harness)
    nodes = harness.nodes
    keys = [harness.write(node, f"{node.name}/{number}") for node in nodes for number in range(write_count)]
    harness.run(duration_ms)
    reconnect(harness)
    harness.run_and_check(SOON_MS)
    assert all(harness.has_key(node, key) for node in nodes for key in keys)


def test_an_exchange_repeats_its_opening_request() -> None:
    harness = Harness(2, 1, Tuning(mechanism=Mechanism.ANTI_ENTROPY))
    writer, reader = harness.nodes
    lose_frames(harness)
    key = harness.write(writer, "key")
    harness.run(10)
    scheduler = writer.running._exchanges.scheduler
    harness.cluster.feed(writer, lambda _, now: scheduler.request(reader.address, now.monotonic_ms))
    harness.write(writer, "another input")
    harness.run(500)
    reconnect(harness)
    harness.run_and_check(SOON_MS)
    assert harness.has_key(reader, key)


def test_acknowledged_pushes_are_not_resent() -> None:
    harness = Harness(2, 1)
    harness.write(harness.nodes[0], "key")
    harness.run(100)
    reconnect(harness)
    harness.run_and_check(SOON_MS)
    assert harness.count("log_entries_sent") == 1
