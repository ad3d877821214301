"""The emulated link: one queue per direction for all connections between the two sides."""

import asyncio
import os
import socket
from random import Random

import pytest

from kvgossip.cli.bench.link import EmulatedLink, Lane, LinkShape, owner_of_port


def test_bytes_wait_for_those_before_them_and_idle_time_is_not_saved_up() -> None:
    lane = Lane(delay_s=0.075)
    lane.bytes_per_s = 1_000
    arrivals = [lane.send(500, now_s) for now_s in (10.0, 10.0, 10.2, 60.0)]
    assert arrivals == pytest.approx([10.575, 11.075, 11.575, 60.575])
    assert lane.sent_bytes == 2_000


@pytest.mark.parametrize(("caller_side", "crossings"), [(0, 2), (1, 0)])
def test_only_connections_between_the_sides_use_the_link_and_all_share_it(
    caller_side: int, crossings: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    payloads = [Random(seed).randbytes(100_000) for seed in range(4)]
    limited: set[Lane] = set()
    send = Lane.send

    def recording_send(lane: Lane, size: int, now_s: float) -> float:
        limited.update([lane] if lane.bytes_per_s else [])
        return send(lane, size, now_s)

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.read())
        writer.close()

    async def call(relay: str, payload: bytes) -> bytes:
        reader, writer = await asyncio.open_connection(*relay.split(":"))
        writer.write(payload)
        writer.write_eof()
        try:
            return await reader.read()
        finally:
            writer.close()

    async def run() -> None:
        link = EmulatedLink(LinkShape(0.02, 4_000_000), lambda port: caller_side)
        link.limit_bandwidth()
        async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
            target = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            relays = [await link.add_relay(target, side=1) for _ in range(2)]
            assert await asyncio.gather(*map(call, relays * 2, payloads)) == payloads
            await link.close()
        assert link.sent_bytes == crossings * 400_000

    monkeypatch.setattr(Lane, "send", recording_send)
    asyncio.run(run())
    assert len(limited) == crossings


@pytest.mark.linux
def test_the_caller_is_identified_by_its_source_port() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        with socket.create_connection(server.getsockname()) as caller:
            port = caller.getsockname()[1]
            assert owner_of_port(port, {os.getpid(): 1}) == 1
        assert owner_of_port(port, {os.getpid(): 1}) is None
