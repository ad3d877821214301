"""The emulated link: one queue per direction for all connections between the two sides."""

import asyncio
from random import Random

import pytest

from kvgossip.lab.partition.link import SEGMENT_BYTES, SOURCE_HOSTS, EmulatedLink, Lane, LinkShape


def test_lane_queues_bytes_in_order_and_does_not_bank_idle_time() -> None:
    lane = Lane(delay_s=0.075)
    lane.bytes_per_s = 1_000
    arrivals = [lane.send(500, now_s) for now_s in (10.0, 10.0, 10.2, 60.0)]
    assert arrivals == pytest.approx([10.575, 11.075, 11.575, 60.575])
    assert lane.sent_bytes == 2_000


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("loss", [0.0, 0.1])
@pytest.mark.parametrize(("caller_side", "crossings"), [(0, 2), (1, 0)])
def test_only_connections_between_the_sides_use_the_link_and_all_share_it(
    caller_side: int, crossings: int, loss: float, monkeypatch: pytest.MonkeyPatch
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
        reader, writer = await asyncio.open_connection(
            *relay.split(":"), local_addr=(SOURCE_HOSTS[caller_side], 0)
        )
        writer.write(payload)
        writer.write_eof()
        try:
            return await reader.read()
        finally:
            writer.close()

    async def run() -> None:
        link = EmulatedLink(LinkShape(0.02, 4_000_000, loss))
        link.start_shaping()
        async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
            target = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            relays = [await link.add_relay(target, side=1) for _ in range(2)]
            assert await asyncio.gather(*map(call, relays * 2, payloads, strict=False)) == payloads
            await link.close()
        lost = link.lost_segment_count
        assert bool(lost) is bool(loss and crossings)
        assert lost <= link.sent_bytes - crossings * 400_000 <= lost * SEGMENT_BYTES

    monkeypatch.setattr(Lane, "send", recording_send)
    asyncio.run(run())
    assert len(limited) == crossings


def test_each_loss_of_a_segment_costs_its_bandwidth_and_a_round_trip() -> None:
    lane = Lane(delay_s=0.075, rng=Random(1))
    lane.bytes_per_s, lane.loss = SEGMENT_BYTES * 100, 0.1
    for now_s in range(5_000):
        before = lane.lost_segment_count
        elapsed_s = lane.send(SEGMENT_BYTES, now_s) - now_s
        lost = lane.lost_segment_count - before
        assert elapsed_s == pytest.approx(0.085 + lost * 0.16)
        assert lane.busy_until_s - now_s == pytest.approx(0.01 * (1 + lost)), "other connections do not stall"
    assert lane.lost_segment_count / (lane.sent_bytes / SEGMENT_BYTES) == pytest.approx(0.1, abs=0.01)
