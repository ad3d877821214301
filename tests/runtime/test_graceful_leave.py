"""A node that is stopped says farewell on real connections; one that is killed does not."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from kvgossip.runtime.event_loop import run
from tests.runtime.nodes import Loopback, cluster
from tests.runtime.peers import until


def states(node: Loopback) -> dict[str, str]:
    return {status.member.name: status.state for status in node.replica.members(node.now())}


@pytest.mark.long
def test_a_stopped_node_is_left_for_all_its_peers_at_once_and_its_news_is_there() -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            one, two, three = await cluster(stack, 3)
            await asyncio.gather(*(three.write(f"k{number}", "v") for number in range(300)))
            await three.drain()
            assert not three.is_ready
            await until(lambda: states(one)["n3"] == states(two)["n3"] == "left", timeout_s=1)
            await until(lambda: one.root == two.root == three.root)
            assert three.read("k0") is not None, "reads go on until the stop"
            await three.stop()
            assert "node-left" in three.logged()

    run(main())


def test_nodes_that_stop_together_log_no_warning() -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            nodes = await cluster(stack, 3)
            await asyncio.gather(*(node.write(node.settings.node, "v") for node in nodes))
            await asyncio.gather(*(node.drain() for node in nodes))
        assert [node.unreplicated_count for node in nodes] == [0, 0, 0]
        for node in nodes:
            node.log.close()
            (line,) = [line for line in node.lines.getvalue().splitlines() if '"node-left"' in line]
            assert '"level": "info"' in line

    run(main())
