"""The ready line can share a file with the log, which another thread writes."""

import asyncio
from contextlib import AsyncExitStack, redirect_stdout
from types import SimpleNamespace

from kvgossip.cli.host.serve import print_when_ready
from tests.runtime.nodes import LoopbackNode, start_nodes


def test_the_line_and_its_newline_are_one_write():
    writes = []

    async def main():
        async with AsyncExitStack() as stack:
            node = LoopbackNode("n1")
            await start_nodes(stack, node)
            with redirect_stdout(SimpleNamespace(write=writes.append, flush=lambda: None)):
                await print_when_ready(node, None)

    asyncio.run(main())
    assert writes[0].startswith("n1 is ready")
    assert writes[0].endswith("\n")
