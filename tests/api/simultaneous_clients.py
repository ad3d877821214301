"""In-memory HTTP connections whose requests reach a node in the same iteration of its event loop."""

import asyncio
from collections.abc import Sequence

from kvgossip.api.server import Connections
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_key
from kvgossip.runtime.node import Node
from tests.api.fast_path_fuzzing import IDLE_ITERATIONS, FakeTransport
from tests.api.server import memory_node


class SimultaneousClients:
    """In-memory connections that each request a key in the same event loop iteration."""

    def __init__(self, node: Node, count: int) -> None:
        self.connections = Connections(node)
        self.transports = [FakeTransport() for _ in range(count)]
        self.opened = [self.connections() for _ in self.transports]
        for transport, opened in zip(self.transports, self.opened, strict=True):
            opened.connection_made(transport)

    async def request(self, request: bytes, *, disconnecting: Sequence[int] = ()) -> list[bytes]:
        """Return the output of each connection. Those in ``disconnecting`` close before their response."""
        for number, opened in enumerate(self.opened):
            opened.data_received(request % (b"k%d" % number))
        for number in disconnecting:
            self.opened[number].connection_lost(None)
        for _ in range(IDLE_ITERATIONS):
            await asyncio.sleep(0)
        return [bytes(transport.output) for transport in self.transports]


async def node_with_keys(count: int) -> Node:
    node = memory_node()
    await node.start()
    for number in range(count):
        await node.put(make_key(Kind.KV, b"k%d" % number), Value(b"%d" % number))
    return node
