"""The requests that a benchmark sends to one node. They never fail over to another node."""

import json
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from kvgossip import __version__
from kvgossip.client.errors import RequestError
from kvgossip.client.http.request import Action, ClientOperation, Request, build_request
from kvgossip.client.http.urls import FLAG, prefix_target
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.client.nodes.node_url import NodeUrl
from kvgossip.lab.partition.tasks import gather_all
from kvgossip.lab.partition.workload import Digests, PlannedWrite, TypedKey, digests_of
from kvgossip.model.causality.dot import Dot, parse_dot
from kvgossip.model.causality.hlc import LOGICAL_BITS, Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import ReplicaId
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.remote.batches import encode_operation, error_from_result
from kvgossip.tools.remote.nodes import Nodes
from kvgossip.tools.remote.single_node import SingleNodeClient

BATCH_LINES = 500
DELETE_TIMEOUT_S = 3_600.0
"""A delete by prefix responds only when it is done, and there may be millions of keys."""
WATCH_SILENCE_S = 30.0
"""Twice the interval between the heartbeats of a watch."""

Received = Counter[tuple[str, str]]
"""What nodes have received, keyed by mechanism and unit.

The units are ``entries`` (the new ones), ``superseded``, ``duplicates`` and ``bytes``.
"""


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """The part of ``/v1/status`` that a benchmark uses."""

    name: str
    replica: str
    peer: str
    root: str
    clock: NodeClock
    counters: Mapping[str, int]
    queued_count: int
    """The updates that the node is still sending."""
    received: Mapping[str, Mapping[str, int]]
    """The totals of each mechanism."""
    tuning: Mapping[str, object]
    release: str = __version__

    @property
    def new_entry_count(self) -> int:
        """The new entries that all mechanisms together have delivered to the node."""
        return sum(counts["entries"] for counts in self.received.values())


class MeasuredNode(Protocol):
    """What a run asks of a real or simulated node. ``NodeClient`` describes the requests."""

    url: str

    async def status(self) -> NodeStatus: ...

    async def members(self) -> list[dict[str, Any]]: ...

    async def read(self, name: TypedKey) -> None: ...

    async def read_all(self, names: Sequence[TypedKey]) -> list[Digests]: ...

    async def write(self, operation: PlannedWrite) -> tuple[Dot, Timestamp]: ...

    async def put(self, key: str, body: bytes) -> None: ...

    async def put_all(self, values: Sequence[tuple[TypedKey, bytes]]) -> None: ...

    def watch(self, prefix: str) -> AsyncGenerator[dict[str, Any]]: ...


class NodeClient(SingleNodeClient):
    """One node. Every request raises ``CommandError`` if it fails."""

    def __init__(self, url: NodeUrl, credentials: ClientCredentials, timeout_s: float) -> None:
        super().__init__(url, credentials, timeout_s)
        self._delete_client = SingleNodeClient(url, credentials, DELETE_TIMEOUT_S)

    async def status(self) -> NodeStatus:
        status = await self.json("GET", "/v1/status")
        ranges = {
            ReplicaId(int(replica, 16)): tuple(map(tuple, intervals))
            for replica, intervals in status["clock"].items()
        }
        name, replica, peer, root = (status[field] for field in ("node", "replica", "peer", "root"))
        return NodeStatus(
            name,
            replica,
            peer,
            root,
            NodeClock(ranges),
            status["counters"],
            status["hot_rumors"],
            status["received"],
            status["tuning"],
            status["software"],
        )

    async def members(self) -> list[dict[str, Any]]:
        """The members that have neither left nor been replaced, as this node sees them."""
        members = (await self.json("GET", "/v1/cluster/members"))["members"]
        return [member for member in members if member["state"] != "left" and not member["replaced_by"]]

    async def read(self, name: TypedKey) -> None:
        """Read one key and discard the result. This generates the load whose latency is measured."""
        await self.send(_request("get", name), 200, 404)

    async def write(self, operation: PlannedWrite) -> tuple[Dot, Timestamp]:
        """Put or delete one key, and return the dot and the stamp of the write."""
        action: Action = "delete" if operation.body is None else "put"
        reply = await self.send(_request(action, operation.name, operation.body or b""), 201, 204)
        if "Kv-Dot" not in reply.headers:
            raise CommandError(f"{self.url} did not report a dot for its write of {operation.name.key}")
        ms, _, logic = reply.headers["Kv-Stamp"].partition(".")
        return parse_dot(reply.headers["Kv-Dot"]), Timestamp(int(ms) << LOGICAL_BITS | int(logic))

    async def put(self, key: str, body: bytes) -> None:
        await self.send(build_request(ClientOperation("put", "kv", key, body=body)), 201, 204)

    async def watch(self, prefix: str) -> AsyncGenerator[dict[str, Any]]:
        """Yield the events of a watch, without values. It is an error if the stream ends."""
        target = prefix_target("kv", prefix, {"watch": FLAG, "keys": FLAG})
        request = Request("GET", target, is_streamed=True, wait_s=WATCH_SILENCE_S)
        stream = (await self.send(request, 200)).stream
        try:
            async for line in stream:
                yield json.loads(line)
        except RequestError as error:
            raise self._request_error(request, error) from None
        finally:
            stream.close()
        raise CommandError(f"{self.url} ended a watch")

    async def put_all(self, values: Sequence[tuple[TypedKey, bytes]]) -> None:
        lines = [
            {"op": "put", "key": name.key, "value_base64": b64encode(body).decode()} for name, body in values
        ]
        await self._batch(lines, (201, 204))

    async def read_all(self, names: Sequence[TypedKey]) -> list[Digests]:
        """Read the keys in one batch, and return the hashes of each key's values, for verification."""
        lines = [{"op": "get", "kind": kind.name.lower(), "key": key} for kind, key in names]
        return [digests_of(_values(result)) for result in await self._batch(lines, (200, 300, 404))]

    async def check_may_write(self, unused_prefix: str) -> None:
        """Fail unless the account may write under a prefix that has no keys. This changes nothing."""
        await self.json("DELETE", prefix_target("kv", unused_prefix))

    async def delete_prefix(self, prefix: str) -> int:
        """Delete the keys that this node holds under ``prefix``, and return how many it found."""
        found = 0
        for kind in ("kv", "mv"):
            count = (await self.json("GET", prefix_target(kind, prefix, {"count": FLAG})))["count"]
            if count:
                await self._delete_client.send(Request("DELETE", prefix_target(kind, prefix)), 200)
            found += count
        return found

    def close(self) -> None:
        super().close()
        self._delete_client.close()

    async def _batch(
        self, lines: Sequence[Mapping[str, object]], statuses: tuple[int, ...]
    ) -> list[dict[str, Any]]:
        if not lines:
            return []
        headers = {"Content-Type": "application/x-ndjson"}
        reply = await self.send(
            Request("POST", "/v1/batch", None, headers, map(encode_operation, lines)), 200
        )
        results = [json.loads(line) for line in reply.body.splitlines()]
        for result in results:
            if result["status"] not in statuses:
                raise self._with_url(error_from_result(result))
        if len(results) != len(lines):
            raise CommandError(f"{self.url} returned {len(results)} results for a batch of {len(lines)}")
        return results


def clients_of(nodes: Nodes) -> list[NodeClient]:
    """A client for each URL, in the order given. Raises ``SettingError`` for an invalid URL."""
    return [NodeClient(url, nodes.credentials, nodes.timeout_s) for url in nodes.node_order.order()]


async def statuses_of(nodes: Iterable[MeasuredNode]) -> list[NodeStatus]:
    return await gather_all(node.status() for node in nodes)


def received_between(before: Sequence[NodeStatus], after: Sequence[NodeStatus]) -> Received:
    """Sum what the nodes received between two readings."""
    received: Received = Counter()
    for sign, statuses in ((1, after), (-1, before)):
        for status in statuses:
            for mechanism, counts in status.received.items():
                for unit, count in counts.items():
                    received[mechanism, unit] += sign * count
    return received


def total_of(received: Received, unit: str) -> int | None:
    """Sum one unit over all mechanisms. Return None if the nodes do not report it."""
    counts = [count for (_, each), count in received.items() if each == unit]
    return sum(counts) if counts else None


def close_all(clients: Iterable[NodeClient]) -> None:
    for client in clients:
        client.close()


def _request(action: Action, name: TypedKey, body: bytes = b"") -> Request:
    return build_request(ClientOperation(action, name.kind.name.lower(), name.key, body=body))


def _values(result: Mapping[str, Any]) -> list[bytes]:
    if "siblings" in result:
        return [b64decode(sibling["value"]) for sibling in result["siblings"]]
    return [b64decode(result["value_base64"])] if result["status"] == 200 else []
