"""Tests the graceful leave of nodes over real connections."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from tests.runtime.nodes import converged, start_cluster, states
from tests.waiting import until_async


@pytest.mark.slow
async def test_drained_node_hands_off_its_writes_and_is_marked_as_left(stack: AsyncExitStack) -> None:
    first, second, third = await start_cluster(stack, 3)
    await asyncio.gather(*(third.write(f"k{index}", "v") for index in range(300)))
    await third.drain()
    assert not third.is_ready
    # Only what it sent before the drain returned can tell the others.
    third.faults.replace(to=[first.peer, second.peer], from_=[])
    await until_async(lambda: states(first)["n3"] == states(second)["n3"] == "left")
    third.faults.replace(to=[], from_=[])
    await until_async(lambda: converged(first, second, third))
    assert third.read("k0") is not None, "reads go on until the stop"
    await third.stop()
    assert "node-left" in third.logged()


async def test_nodes_that_stop_together_log_no_warning() -> None:
    async with AsyncExitStack() as stack:
        nodes = await start_cluster(stack, 3)
        await asyncio.gather(*(node.write(node.settings.node, "v") for node in nodes))
        await asyncio.gather(*(node.drain() for node in nodes))
    assert [node.unreplicated_count for node in nodes] == [0, 0, 0]
    for node in nodes:
        node.log.close()
        (line,) = [line for line in node.lines.getvalue().splitlines() if '"node-left"' in line]
        assert '"level": "info"' in line
