"""Closing an embedded node hands off its writes, or reports how many were not replicated."""

import asyncio
import json
from pathlib import Path

import pytest

from kvgossip import Node
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.runtime import graceful_leave
from tests.waiting import until_async


async def count_visits(node_count: int, *, concurrency: int) -> int:
    """Return the counter on a long-lived node after ``node_count`` others have each added 1 and closed."""
    [seed] = free_addresses(1)
    slots = asyncio.Semaphore(concurrency)

    async def visit(number: int) -> None:
        async with slots, Node(node=f"n{number}", peer_listen="127.0.0.1:0", seeds=seed) as node:
            await node.counter("visits").add()
        assert node.unreplicated_writes == 0

    async with Node(node="stays", peer_listen=seed) as survivor:
        await survivor.set("first", 1)
        await asyncio.gather(*map(visit, range(node_count)))
        return int(await survivor.get("visits"))


@pytest.mark.slow
def test_short_lived_nodes_that_each_add_one_and_close_lose_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(graceful_leave, "LEAVE_TIMEOUT_MS", 120_000)  # seven nodes share one event loop
    assert asyncio.run(count_visits(24, concurrency=6)) == 24


def test_closing_without_a_confirmation_warns_and_counts_but_does_not_raise(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    monkeypatch.setattr(graceful_leave, "LEAVE_TIMEOUT_MS", 0)
    [seed] = free_addresses(1)

    async def main() -> Node:
        async with (
            Node(node="a", peer_listen=seed),
            Node(
                node="b", peer_listen="127.0.0.1:0", seeds=seed, data_dir=tmp_path, allow_faults=True
            ) as node,
        ):
            await until_async(lambda: node.members.get("a") == "alive")
            node._node.faults.replace(to=[seed], from_=[seed])
            await node.set("a", 1)
            await node.set("b", 2)
        return node

    assert asyncio.run(main()).unreplicated_writes == 2
    warnings = [json.loads(r.getMessage()) for r in caplog.records if r.levelname == "WARNING"]
    (left,) = [line for line in warnings if line["event"] == "node-left" and line["node"] == "b"]
    assert left["unshared"] == 2
    assert f"data directory {tmp_path}" in left["reason"]
