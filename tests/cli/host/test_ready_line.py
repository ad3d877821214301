"""The ready line waits until the node serves, and can share a file with the log of another thread."""

import asyncio
from contextlib import AsyncExitStack, redirect_stdout
from types import SimpleNamespace

from kvgossip.cli.host import serve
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


def test_the_line_waits_for_the_accounts(monkeypatch, capsys):
    monkeypatch.setattr(serve, "NOTICE_DELAY_S", 0.0)

    async def main():
        async with AsyncExitStack() as stack:
            node = LoopbackNode("n1")
            await start_nodes(stack, node)
            with monkeypatch.context() as patch:
                patch.setattr(type(node.accounts), "refuses_clients", True)
                patch.setattr(type(node.accounts), "problem", "lacks its accounts")
                printing = asyncio.create_task(print_when_ready(node, None), eager_start=True)
                assert "its accounts" in capsys.readouterr().out
            await printing

    asyncio.run(main())
    assert capsys.readouterr().out.startswith("n1 is ready")
