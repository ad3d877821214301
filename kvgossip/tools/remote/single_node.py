"""The asynchronous client on which the demo and the benchmarks build their requests."""

import json
from typing import Any

from kvgossip.client.errors import RequestError
from kvgossip.client.http.async_pool import AsyncConnectionPool
from kvgossip.client.http.failover import NodeOrder
from kvgossip.client.http.request import Request
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.client.nodes.node_url import NodeUrl
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.remote.reply import Reply, command_error


class SingleNodeClient:
    """Sends requests to one node, without failover or a session. A failure raises ``CommandError``."""

    def __init__(self, url: NodeUrl, credentials: ClientCredentials, timeout_s: float) -> None:
        self.url = url.redacted
        self._pool = AsyncConnectionPool(NodeOrder([url]), timeout_s=timeout_s, credentials=credentials)

    async def send(self, request: Request, *statuses: int) -> Reply:
        """Return the response, which must have one of ``statuses`` if any are given."""
        try:
            reply = Reply(*await self._pool.send(request))
        except RequestError as error:
            raise self._request_error(request, error) from None
        if statuses and reply.status not in statuses:
            raise self._status_error(request, reply)
        return reply

    async def json(self, method: str, target: str, document: object = None) -> dict[str, Any]:
        """Send ``document`` as JSON, and return the JSON of a 200 response."""
        body = None if document is None else json.dumps(document).encode()
        reply = await self.send(Request(method, target, body), 200)
        try:
            return reply.json()
        except ValueError, RequestError:
            raise CommandError(f"{self.url} is not a kvgossip node: {target} is not JSON") from None

    def close(self) -> None:
        self._pool.close()

    def _request_error(self, request: Request, error: RequestError) -> CommandError:
        return command_error(error)

    def _status_error(self, request: Request, reply: Reply) -> CommandError:
        return self._with_url(reply.to_command_error())

    def _with_url(self, error: CommandError) -> CommandError:
        return CommandError(f"{self.url}: {error}", error.code, status=error.status)
