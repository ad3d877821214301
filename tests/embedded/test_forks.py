"""A forked child leaves an embedded node to its parent."""

import asyncio
import os
from pathlib import Path

import pytest

from kvgossip import Node
from kvgossip.client.errors import UnreachableError


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_child_can_neither_use_nor_stop_the_node(tmp_path: Path) -> None:
    async def use_in_child(node: Node) -> None:
        for call in (node.get("a"), node.set("a", 2), node.close()):
            with pytest.raises(UnreachableError, match="forked"):
                await call

    async def main() -> None:
        async with Node(peer_listen="127.0.0.1:0", data_dir=tmp_path) as node:
            await node.set("a", 1)
            if not (child := os.fork()):
                try:
                    asyncio.run(use_in_child(node))
                    os._exit(0)
                finally:
                    os._exit(1)
            assert os.waitpid(child, 0)[1] == 0
            assert await node.get("a") == 1
            await node.set("a", 3)

    asyncio.run(main())
