"""Feeds the client's watches with events from an embedded node, without HTTP.

The client's watch code sends a request through its connection pool, and iterates over the events of the
response. The pool here imitates that response, so the same code works in process.
"""

from collections.abc import AsyncGenerator

from kvgossip.client.following.subscription import Event
from kvgossip.client.http.async_pool import AsyncConnectionPool
from kvgossip.client.http.failover import NodeOrder
from kvgossip.client.http.request import Headers, HttpResponse, Request
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.client.nodes.node_url import NodeUrl
from kvgossip.client.settings import TIMEOUT_S
from kvgossip.embedded.node_loop import NodeLoop
from kvgossip.embedded.operations import entry_of, key_or_element_name, to_client_error
from kvgossip.errors import KvGossipError
from kvgossip.model.ids import Kind
from kvgossip.runtime.clock import wait_until
from kvgossip.runtime.node import Node
from kvgossip.runtime.streams.watch_health import event_fields
from kvgossip.service.caller import Caller
from kvgossip.service.watch import Watcher, keys_target, read_scan_wait_ms

# A placeholder for the node list that the base class requires. Nothing connects to it.
_THIS_NODE = NodeUrl(False, "", 0, "", None, "the node in this process")


class InProcessWatchPool(AsyncConnectionPool):
    """Replaces the connection pool of an embedded node. Only watch requests go through it."""

    def __init__(self, node: Node) -> None:
        super().__init__(NodeOrder([_THIS_NODE]), timeout_s=TIMEOUT_S, credentials=ClientCredentials())
        self._caller = Caller(node)
        self._loop = NodeLoop()

    async def send(self, request: Request) -> HttpResponse:
        assert request.operation is not None
        prefix, token = request.operation.key, request.operation.token or ""
        await wait_until(lambda: self._caller.node.is_ready, TIMEOUT_S)
        scan_wait_ms = read_scan_wait_ms((request.headers or {}).get("Prefer", ""), default=None)
        events = self._events(str(prefix).encode(), token, scan_wait_ms)
        if not self._loop.is_current:
            events = self._loop.supervise_each(events)
        await anext(events)  # a watch that cannot begin fails here
        return HttpResponse(200, Headers(), b"", events)

    async def _events(
        self, prefix: bytes, token: str, scan_wait_ms: int | None
    ) -> AsyncGenerator[Event, None]:
        watcher = None
        try:
            target = keys_target(self._caller, (Kind.KV,), prefix)._replace(scan_wait_ms=scan_wait_ms)
            watcher = Watcher(self._caller, target, token=token)
            watcher.report_health_changes()
            # ``send`` consumes this empty event, which signals that the watch has started.
            yield {}
            while watcher.end_reason is None:
                for watch_event in await watcher.next_events_or_heartbeat():
                    name, token_after, view = watch_event[:3]
                    health = event_fields(watch_event.health)
                    event: Event = {"event": name, "token": token_after or "", **health}
                    if view is not None:
                        event |= {
                            "key": key_or_element_name(view),
                            "entry": entry_of(key_or_element_name(view), view),
                        }
                    yield event
            yield {"event": "end"}
        except KvGossipError as error:
            raise to_client_error(error) from None
        finally:
            if watcher is not None:
                watcher.close()
