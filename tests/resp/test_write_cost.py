"""Budgets for the function calls of a write up to its commit, which do not depend on machine or load."""

import asyncio
from functools import partial

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind
from kvgossip.resp.server import RedisConnections
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.writes import write_batcher
from tests.api.fast_path_fuzzing import FakeTransport
from tests.api.http.call_counts import count_calls
from tests.api.server import memory_node
from tests.resp.port import encode

CONNECTIONS = 16


@pytest.fixture(autouse=True)
def unlimited_staging_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_batcher, "STAGING_BUDGET_S", 3_600)


@pytest.mark.parametrize(
    ("command", "calls_max"),
    [(b"SET k%d value", 180), (b"SETEX k%d 3600 value", 190), (b"SET k%d value EX 3600", 194)],
)
def test_overwrite_stays_within_call_budget(command: bytes, calls_max: int) -> None:
    assert 50 < asyncio.run(count_overwrite(command)) <= calls_max


def test_looking_for_a_replaced_collection_adds_few_calls() -> None:
    assert 175 < asyncio.run(count_overwrite(b"SET k%d value", has_set=True)) <= 187


async def count_overwrite(command: bytes, *, has_set: bool = False) -> float:
    """Return the mean calls per command when each of several connections overwrites a key of its own.

    The cheapest of three rounds counts, because a round occasionally includes a few unrelated calls.
    """
    node = memory_node()
    await node.start()
    try:
        if has_set:
            await node.put(Key(bytes([Kind.SET]) + b"other\0member"), Value(b""))
        connect = RedisConnections(node, Endpoint("127.0.0.1", 6379))
        transports = {connect(): FakeTransport() for _ in range(CONNECTIONS)}
        for connection, transport in transports.items():
            connection.connection_made(transport)
        totals = []
        for _ in range(4):  # the first round creates the keys
            calls = 0
            for index, connection in enumerate(transports):
                request = encode(*(command % index).split())
                calls += count_calls(partial(connection.data_received, request))
            calls += count_calls(node._require_engine()._batcher.stage_queued)
            totals.append(calls)
            for transport in transports.values():
                while not transport.output:
                    await asyncio.sleep(0)
                assert transport.output == b"+OK\r\n"
                transport.output.clear()
        for connection in transports:
            connection.connection_lost(None)
        return min(totals[1:]) / CONNECTIONS
    finally:
        await node.stop()
