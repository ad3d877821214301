"""A stream that sends shared steps without waking its task still ends, blocks and keeps time as others do."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import patch

from kvgossip.api.server import Connections
from kvgossip.api.streaming_response import StreamingResponse
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_key
from kvgossip.model.permissions import Action, Permission
from kvgossip.replica.writes.operations import Write
from tests.api.fake_authenticator import trusting_node
from tests.api.fast_path_fuzzing import NO_GC, FakeTransport
from tests.waiting import DEADLINE_S, until_async

HEARTBEAT_S = 100 * DEADLINE_S
REQUEST = b"GET /v1/kv?watch HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer read a\r\n\r\n"


class Stream(FakeTransport):
    def __init__(self, connection):
        super().__init__()
        self.connection = connection
        connection.connection_made(self)
        connection.data_received(REQUEST)

    async def receive(self, text):
        await until_async(lambda: text in self.output)


async def put(node, body):
    await node.change([Write(make_key(Kind.KV, b"a"), Value(body))])


@asynccontextmanager
async def three_streams(monkeypatch):
    """Only the first stream needs its task for a change, since each has a turn of its own."""
    monkeypatch.setattr("kvgossip.runtime.streams.stream_budget.WOKEN_MAX", 1)
    monkeypatch.setattr("kvgossip.runtime.streams.stream_budget.SLICE_S", DEADLINE_S)
    monkeypatch.setattr("kvgossip.replica.watches.expiry.EXPIRY_POLL_MS", 10**9)
    monkeypatch.setattr("kvgossip.service.watch.HEARTBEAT_S", HEARTBEAT_S)
    monkeypatch.setattr("kvgossip.service.watch._find_problems", lambda _: ())
    node, streams = trusting_node(tuning=NO_GC), []
    await node.start()
    try:
        await until_async(lambda: node.is_ready)
        connections = Connections(node)
        for _ in range(3):
            streams.append(Stream(connections()))
            await streams[-1].receive(b"present")
        yield node, *streams
    finally:
        for stream in streams:
            stream.connection.connection_lost(None)
        await node.stop()


def test_streams_get_the_same_chunks_and_a_broken_one_affects_no_other(monkeypatch):
    async def main():
        async with three_streams(monkeypatch) as (node, first, broken, last):
            first.output.clear()
            last.output.clear()
            broken.close()
            original = StreamingResponse.write_now
            with patch.object(StreamingResponse, "write_now", autospec=True, side_effect=original) as write:
                for body in (b"value 1", b"value 2", b"value 3"):
                    await put(node, body)
                    await last.receive(body)
            assert write.called
            assert first.output == last.output
            await until_async(lambda: node.key_feed.count == 2)

    asyncio.run(main())


def test_a_blocked_stream_delays_nobody_and_skips_to_the_latest_value(monkeypatch):
    async def main():
        async with three_streams(monkeypatch) as (node, _, slow, last):
            slow.get_write_buffer_size = lambda: 1 << 20
            slow.connection.pause_writing()
            for body in (b"value 1", b"value 2", b"value 3"):
                await put(node, body)
                await last.receive(body)
            del slow.get_write_buffer_size
            slow.connection.resume_writing()
            await slow.receive(b"value 3")
            assert b"value 2" not in slow.output

    asyncio.run(main())


def test_a_revocation_stops_a_change_that_others_have_already_received(monkeypatch):
    async def main():
        async with three_streams(monkeypatch) as (node, first, _, last):
            first.write = lambda _: node.guard.revoke(Permission(Action.READ, "a"))
            await put(node, b"a secret")
            await last.receive(b"forbidden")
            assert b"a secret" not in last.output

    asyncio.run(main())


def test_a_shared_step_postpones_the_heartbeat(monkeypatch):
    class Loop(asyncio.SelectorEventLoop):
        offset_s = 0.0

        def time(self):
            return super().time() + self.offset_s

    async def main():
        loop = asyncio.get_running_loop()
        async with three_streams(monkeypatch) as (node, _, _, last):
            for body in (b"value 1", b"value 2", b"value 3", b"value 4"):
                loop.offset_s += 0.6 * HEARTBEAT_S
                await put(node, body)
                await last.receive(body)
            assert b'"mark"' not in last.output
            loop.offset_s += HEARTBEAT_S
            await last.receive(b'"mark"')

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(main())
