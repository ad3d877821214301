"""Frames shrink where that pays, decompression is bounded, and both ends of a link agree on the mode."""

import asyncio
import tracemalloc
import zlib
from contextlib import AsyncExitStack
from random import Random

import pytest
from aiohttp import ClientSession
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.config import FRAME_BYTES_MAX, WIRE_VERSION
from kvgossip.errors import EncodingError
from kvgossip.runtime.settings import Settings, SettingsError
from kvgossip.runtime.transport import compression, tcp
from kvgossip.runtime.transport.compression import MARKER, Compression, compress, decompress
from kvgossip.runtime.transport.wan.tuning import LinkPolicy
from kvgossip.runtime.transport.websocket import COMPRESSION_HEADER, PEER_PATH
from tests.runtime.nodes import LoopbackNode, converged, start_node, start_nodes
from tests.runtime.peers import LoopbackPeer
from tests.waiting import DEADLINE_S, until_async

TEXT = b'{"user": "ada", "plan": "trial"}' * 1_000
ALWAYS = LinkPolicy(compression=Compression.ALWAYS)


@pytest.fixture(autouse=True)
def no_slow_path(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a busy host from making loopback look slow."""
    monkeypatch.setattr(tcp, "read_path", lambda sock: None)


@given(part=st.binary(max_size=600), count=st.integers(0, 80))
def test_a_frame_survives_compression_and_never_grows(part: bytes, count: int) -> None:
    frame = bytes([WIRE_VERSION]) + part * count
    assert decompress(compress(frame)) == frame
    assert len(compress(frame)) <= len(frame)


def test_only_a_sample_of_a_large_incompressible_frame_is_compressed(monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []
    deflate = compression._deflate
    monkeypatch.setattr(compression, "_deflate", lambda data: sizes.append(len(data)) or deflate(data))
    frame = Random(1).randbytes(256 << 10)
    assert compress(frame) is frame
    assert sizes == [4 << 10]


def test_decompression_stops_at_the_frame_limit() -> None:
    assert len(decompress(compress(bytes(FRAME_BYTES_MAX)))) == FRAME_BYTES_MAX
    too_large = compress(bytes(16 * FRAME_BYTES_MAX))
    tracemalloc.start()
    try:
        with pytest.raises(EncodingError, match="1,048,576 bytes"):
            decompress(too_large)
        assert tracemalloc.get_traced_memory()[1] < 4 * FRAME_BYTES_MAX
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "data",
    [MARKER, MARKER + b"\xff" * 9, compress(TEXT)[:-3], compress(TEXT) + b"x"],
    ids=["empty", "corrupt", "truncated", "trailing"],
)
def test_a_damaged_frame_is_rejected(data: bytes) -> None:
    with pytest.raises(EncodingError):
        decompress(data)


@pytest.mark.parametrize(
    ("dialer", "acceptor", "is_cross_zone", "is_compressed"),
    [
        ("auto", "auto", False, False),
        ("auto", "auto", True, True),
        ("always", "auto", False, True),
        ("auto", "always", False, True),
        ("never", "always", True, False),
        ("always", "never", True, False),
    ],
)
async def test_the_modes_of_both_ends_decide_for_both_directions(
    dialer: str, acceptor: str, is_cross_zone: bool, is_compressed: bool
) -> None:
    def peer(mode: str) -> LoopbackPeer:
        return LoopbackPeer(
            policy=LinkPolicy(compression=Compression(mode), is_in_other_zone=lambda peer: is_cross_zone)
        )

    async with peer(dialer) as first, peer(acceptor) as second:
        for sender, receiver in ((first, second), (second, first)):
            sender.send(receiver, TEXT)
            await until_async(lambda receiver=receiver: receiver.frames == [TEXT])
            received = receiver.transport.counters()["frame_bytes_received"]
            assert (received < len(TEXT)) == is_compressed
            assert sender.transport.counters()["frame_bytes_saved"] == len(TEXT) - received
            assert sender.transport.links()[receiver.address].is_compressed == is_compressed


@pytest.mark.parametrize("offered", ["", "zstd"])
def test_nothing_is_compressed_for_a_peer_that_offers_no_known_mode(offered: str) -> None:
    assert Compression.ALWAYS.negotiate(offered) is Compression.NEVER


@pytest.mark.usefixtures("quick_redial")
async def test_a_frame_that_expands_beyond_the_limit_ends_the_link() -> None:
    async with LoopbackPeer(policy=ALWAYS) as first, LoopbackPeer() as second:
        first.send(second, bytes(FRAME_BYTES_MAX + 1), is_bulk=True)
        await until_async(lambda: second.transport.counters()["frames_malformed"] == 1)
        await until_async(lambda: first.connected[second.address] == 2)
        assert not second.frames


async def test_nothing_is_decompressed_before_the_handshake(monkeypatch: pytest.MonkeyPatch) -> None:
    streams: list[object] = []
    monkeypatch.setattr(zlib, "decompressobj", lambda *args, **kwargs: streams.append(args))
    async with LoopbackPeer(policy=ALWAYS) as first, ClientSession() as session:
        url, headers = f"http://{first.bound_address}{PEER_PATH}", {COMPRESSION_HEADER: "always"}
        async with session.ws_connect(url, headers=headers, compress=15) as outsider:
            assert not outsider.compress
            await outsider.send_bytes(compress(TEXT))
            assert b"expected HELLO" in (await outsider.receive()).data
    assert not streams


async def test_compression_yields_to_other_tasks_between_large_frames() -> None:
    async with LoopbackPeer(policy=ALWAYS) as first, LoopbackPeer() as second:
        first.send(second)
        await until_async(lambda: len(second.frames) == 1)
        for index in range(5):  # the send queue drops a copy of a frame that is still waiting
            first.send(second, TEXT + b"%d" % index, is_bulk=True)
        seen = set()
        async with asyncio.timeout(DEADLINE_S):
            while len(second.frames) < 6:
                seen.add(first.transport.counters()["frames_sent"])
                await asyncio.sleep(0)
        assert seen >= {2, 3, 4, 5}


@pytest.mark.slow
async def test_nodes_compress_between_zones_and_not_within_one(stack: AsyncExitStack) -> None:
    first = await start_node(stack, "a1", zone="a")
    same_zone = LoopbackNode("a2", zone="a", seeds=(first.peer,))
    other_zone = LoopbackNode("b1", zone="b", seeds=(first.peer,))
    opted_out = LoopbackNode("b2", zone="b", seeds=(first.peer,), peer_compression="never")
    await start_nodes(stack, same_zone, other_zone, opted_out)
    await until_async(lambda: len(first.replica.members(first.now())) == 4)
    await until_async(lambda: first.links()[other_zone.peer].is_compressed)
    await until_async(lambda: other_zone.links()[first.peer].is_compressed)
    for other in (same_zone, opted_out):
        assert first.links()[other.peer].is_open
        assert not first.links()[other.peer].is_compressed
    await first.write("key", TEXT.decode())
    await until_async(lambda: converged(other_zone, opted_out, first))


def test_an_unknown_mode_is_rejected_with_the_choices() -> None:
    with pytest.raises(SettingsError, match=r"peer-compression: 'on'.*auto, always, never"):
        Settings(peer_compression="on")
    with pytest.raises(SettingsError, match=r"peer-congestion-control: 'bbr'.*auto, system"):
        Settings(peer_congestion_control="bbr")
