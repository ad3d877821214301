"""A node behind in-memory connections, and requests that fill its read cache."""

import asyncio
import json
import re
from contextlib import asynccontextmanager

import pytest

from kvgossip.api.server import Connections
from kvgossip.config import Tuning
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_element_key, make_key
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.writes.operations import Write
from kvgossip.resp.server import RedisConnections
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.service import operations, ranges
from kvgossip.service.caller import Caller
from tests.api.fast_path_fuzzing import DATE, FakeTransport
from tests.api.server import memory_node

HOUR_MS = 3_600_000
CONNECTIONS = ("Connection: keep-alive", "Connection: close")
each_connection = pytest.mark.parametrize("connection", CONNECTIONS)
SESSION = re.compile(rb"(?<=Kv-Session: )\S+")


class FrontEnds:
    """Sends each request on a new in-memory connection."""

    def __init__(self, node):
        self.node, self.start_ms = node, node.now().wall_ms
        self.wall_ms = self.start_ms
        self._http, self._redis = Connections(node), RedisConnections(node, Endpoint("127.0.0.1", 6379))
        real_now = node.now
        node.now = lambda: Now(real_now().monotonic_ms, self.wall_ms)

    async def http(self, target, *headers):
        transport, connection = FakeTransport(), self._http()
        connection.connection_made(transport)
        lines = [f"GET /v1/{target} HTTP/1.1", "Host: localhost", *headers, "", ""]
        connection.data_received("\r\n".join(lines).encode())
        while not transport.output:
            await asyncio.sleep(0)
        connection.connection_lost(None)
        return DATE.sub(b"", bytes(transport.output))

    async def redis(self, data, setup=b"ping\r\n"):
        transport, connection = FakeTransport(), self._redis()
        connection.connection_made(transport)
        for chunk in (setup, data):
            transport.output.clear()
            connection.data_received(chunk)
            while connection.is_busy:
                await asyncio.sleep(0)
        connection.connection_lost(None)
        return bytes(transport.output)

    async def embedded(self, kind, name):
        """Call the service layer as an embedded node does."""
        caller, key = Caller(self.node), make_key(kind, name.encode())
        if kind is Kind.KV:
            return operations.read(caller, key)
        page = await ranges.read_page(caller, ranges.scan_elements(caller, key), 100, lambda view: view)
        return operations.read(caller, make_element_key(key, b"x")), page

    async def uncached(self, send, *arguments):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self.node.read_cache, "find", lambda _: None)
            patch.setattr(self.node.read_cache, "record_misses", lambda _: ())
            patch.setattr(self.node.read_cache, "record_miss", lambda _: False)
            return await send(*arguments)


@asynccontextmanager
async def front_ends(guard=None, **settings):
    tuning = Tuning(frontier_interval_ms=HOUR_MS)  # GC would change the tokens
    node = memory_node(tuning=tuning, open_peers=True, **settings)
    node.guard = guard
    await node.start()
    try:
        yield FrontEnds(node)
    finally:
        await node.stop()


def put(name, body=b"v", expires_ms=0):
    return Write(make_key(Kind.KV, name.encode()), None if body is None else Value(body, "", expires_ms))


def body_of(response):
    return json.loads(response.partition(b"\r\n\r\n")[2])


async def count_hits(ends, *request):
    """Send a request four times. If it can be cached, the last two are hits."""
    before = ends.node.read_cache.hit_count
    for _ in range(4):
        assert (await ends.http(*request)).startswith(b"HTTP/1.1 200")
    return ends.node.read_cache.hit_count - before
