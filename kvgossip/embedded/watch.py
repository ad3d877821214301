"""Feeds the client's watches with events from an embedded node, without HTTP.

The client's watch code sends a request through its connection pool, and iterates over the events of the
response. The pool here imitates that response, so the same code works in process.
"""

from collections.abc import AsyncGenerator

from kvgossip.client.following.node_health import CLUSTER_ID_HEADER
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
        self.cluster_id = node.cluster_id

    async def send(self, request: Request) -> HttpResponse:
        events = self._events(_Watch(self._caller, request))
        await anext(events)  # a watch that cannot begin fails here
        return HttpResponse(200, Headers(f"\n{CLUSTER_ID_HEADER}: {self.cluster_id}\n"), b"", events)

    async def _events(self, watch: _Watch) -> AsyncGenerator[Event]:
        try:
            self.cluster_id = await self._loop.run(watch.open)
            yield {}  # ``send`` consumes this empty event, which signals that the watch has started
            while (events := await self._loop.run(watch.next_events)) is not None:
                for event in events:
                    yield event
            yield {"event": "end"}
        finally:
            self._loop.run_soon(watch.close)


class _Watch:
    """The node's side of a watch. Its methods run on the node's loop."""

    def __init__(self, caller: Caller, request: Request) -> None:
        assert request.operation is not None
        self._caller = caller
        self._prefix, self._token = str(request.operation.key).encode(), request.operation.token or ""
        self._scan_wait_ms = read_scan_wait_ms((request.headers or {}).get("Prefer", ""), default=None)
        self._watcher: Watcher | None = None
        self._is_closed = False

    async def open(self) -> str:
        """Start the watch, and return the cluster's ID."""
        await wait_until(lambda: self._caller.node.is_ready, TIMEOUT_S)
        if not self._is_closed:  # ``close`` from another loop can overtake a canceled ``open``
            try:
                target = keys_target(self._caller, (Kind.KV,), self._prefix)
                target = target._replace(scan_wait_ms=self._scan_wait_ms)
                self._watcher = Watcher(self._caller, target, token=self._token)
            except KvGossipError as error:
                raise to_client_error(error) from None
            self._watcher.report_health_changes()
        return self._caller.node.cluster_id

    async def next_events(self) -> list[Event] | None:
        """Wait for events, or return None if the watch has ended."""
        if self._watcher is None or self._watcher.end_reason is not None:
            return None
        events = []
        try:
            for watch_event in await self._watcher.next_events_or_heartbeat():
                name, token, view = watch_event[:3]
                event: Event = {"event": name, "token": token or "", **event_fields(watch_event.health)}
                if view is not None:
                    key = key_or_element_name(view)
                    event |= {"key": key, "entry": entry_of(key, view)}
                events.append(event)
        except KvGossipError as error:
            raise to_client_error(error) from None
        return events

    def close(self) -> None:
        watcher, self._watcher, self._is_closed = self._watcher, None, True
        if watcher is not None:
            watcher.close()
