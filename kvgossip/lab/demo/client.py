"""The demo's requests to one node: the calls of the Python client, without failover or a session.

The demo shows what each node holds by itself, and needs the timestamps in the responses to its writes.
"""

from contextlib import suppress
from subprocess import TimeoutExpired

from kvgossip.client import calls
from kvgossip.client.entry import Siblings
from kvgossip.client.errors import RequestError
from kvgossip.client.http.request import HttpResponse, Request
from kvgossip.formats.content_type import type_of_file
from kvgossip.lab.demo.view import StatusRow
from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.remote.nodes import Nodes
from kvgossip.tools.remote.single_node import SingleNodeClient

REQUESTS_IN_FLIGHT = 32
"""The number of concurrent requests per node, excluding status polls."""
TIMEOUT_S = 20.0
EXIT_WAIT_S = 1.0
"""The connections of a dying process close a moment before its exit code is known."""


class DemoError(CommandError):
    """The demo cannot continue, or its verification failed. The message is one line."""


class DemoClient(SingleNodeClient):
    """A client for one node. Raises ``DemoError`` on failure, or ``ClusterError`` if the node died."""

    def __init__(self, node: NodeProcess) -> None:
        nodes = Nodes(node.url)
        super().__init__(nodes.node_order.order()[0], nodes.credentials, TIMEOUT_S)
        self._node = node
        self.name = node.name

    async def get(self, key: str) -> HttpResponse:
        return await self.send(calls.get(key, None).request)

    async def get_siblings(self, key: str) -> Siblings:
        call = calls.get_siblings(key)
        return call.read(await self.send(call.request, 200, 300, 404))

    async def put(
        self, key: str, body: bytes, *, kind: str = "kv", context: str | None = None
    ) -> HttpResponse:
        content_type = type_of_file(key, body) or "text/plain"
        call = calls.put(key, body, kind=kind, content_type=content_type, context=context)
        return await self.send(call.request, 201, 204)

    async def delete(self, key: str) -> HttpResponse:
        return await self.send(calls.delete(key).request, 204)

    async def count_repair_bytes(self) -> int:
        """Return what the node has sent and received for anti-entropy, including chunks of large values."""
        status = await self.json("GET", "/v1/status")
        return int(status["counters"]["exchange_bytes_sent"] + status["received"]["anti-entropy"]["bytes"])

    async def is_ready(self) -> bool:
        return await self._poll("/readyz") is not None

    async def status_row(self) -> StatusRow:
        """Return the node's row for the status table. It is empty if the node does not respond in time."""
        reply = await self._poll("/v1/status")
        if reply is None:
            return StatusRow(self.name)
        status = reply.json()
        return StatusRow(
            name=self.name,
            entries=status["entries"],
            root=status["root"],
            hot_rumors=status["hot_rumors"],
            exchange_bytes=status["counters"]["exchange_bytes_sent"],
        )

    async def _poll(self, path: str) -> HttpResponse | None:
        """Return a 200 response, or None, as is expected while a node is starting or busy."""
        try:
            reply = await self._pool.send(Request("GET", path))
        except RequestError:
            self._node.check_alive()
            return None
        return reply if reply.status == 200 else None

    def _request_error(self, request: Request, error: RequestError) -> DemoError:
        with suppress(TimeoutExpired):
            self._node.process.wait(EXIT_WAIT_S)
        self._node.check_alive()
        return DemoError(f"{self.name} did not respond to {request.method} {request.target}: {error}")

    def _status_error(self, request: Request, reply: HttpResponse) -> DemoError:
        return DemoError(
            f"{self.name} returned {reply.status} for {request.method} {request.target}: {reply.error()}"
        )
