"""HTTP helpers for the fault tests, and a write load that records which writes were acknowledged."""

import json
from base64 import b64decode
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from threading import Event, Thread
from time import monotonic
from typing import Any
from urllib.parse import quote

from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from tests.convergence import Convergence, differing_at
from tests.delete_header import confirmed
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import DEADLINE_S, until

ACKNOWLEDGED = (201, 204)
MAJORITY_TARGET = "/v1/kv/k?copies=majority&max-wait=30"


@dataclass(frozen=True)
class Response:
    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def problem(self) -> str:
        """The name of the problem in the body."""
        return str(self.json()["type"]).removeprefix("/problems/")


class Client:
    """A keep-alive connection to a node. Raises ``OSError`` or ``HTTPException`` if it is down."""

    def __init__(self, node: NodeProcess, timeout_s: float = DEADLINE_S) -> None:
        self._connection = HTTPConnection(node.api, timeout=timeout_s)
        self.sending_s = 0.0
        """How long the last call took to connect and to send its request."""

    def call(
        self, method: str, target: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> Response:
        began_s = monotonic()
        try:
            try:
                self._connection.request(method, target, body, confirmed(method, target, headers))
            finally:
                self.sending_s = monotonic() - began_s
            response = self._connection.getresponse()
            response_headers = {name.lower(): value for name, value in response.getheaders()}
            return Response(response.status, response_headers, response.read())
        except OSError, HTTPException:
            self._connection.close()
            raise

    def put(self, key: str, value: str) -> Response:
        return self.call("PUT", f"/v1/kv/{quote(key)}", value.encode())

    def get(self, key: str) -> Response:
        return self.call("GET", f"/v1/kv/{quote(key)}")

    def close(self) -> None:
        self._connection.close()


def call(node: NodeProcess, method: str, target: str, body: bytes | None = None) -> Response:
    """One call on a connection of its own."""
    client = Client(node)
    try:
        return client.call(method, target, body)
    finally:
        client.close()


def put(node: NodeProcess, key: str, value: str) -> Response:
    return call(node, "PUT", f"/v1/kv/{quote(key)}", value.encode())


def get(node: NodeProcess, key: str) -> Response:
    return call(node, "GET", f"/v1/kv/{quote(key)}")


def put_mv(node: NodeProcess, key: str, value: str) -> Response:
    """Write an ``mv`` value without a context, so that it becomes a sibling of any existing value."""
    return call(node, "PUT", f"/v1/mv/{quote(key)}", value.encode())


def siblings(node: NodeProcess, key: str) -> set[str]:
    """The values of an ``mv`` key."""
    response = call(node, "GET", f"/v1/mv/{quote(key)}")
    if response.status == 300:
        return {b64decode(sibling["value"]).decode() for sibling in response.json()}
    return {response.body.decode()} if response.status == 200 else set()


def has_key(node: NodeProcess, key: str) -> bool:
    return get(node, key).status == 200


def status(node: NodeProcess) -> dict[str, Any]:
    return dict(_json(node, "/v1/status"))


def members(node: NodeProcess) -> dict[str, dict[str, Any]]:
    """Return a node's member list, keyed by name."""
    return {member["name"]: member for member in _json(node, "/v1/cluster/members")["members"]}


def start_and_join(cluster: LocalCluster) -> LocalCluster:
    """Start a cluster, and wait until every node knows all others."""
    start_and_wait(cluster)
    nodes = cluster.nodes
    until(lambda: all(len(members(node)) == len(nodes) for node in nodes), "all know each other")
    return cluster


def wait_for_state(name: str, state: str, *, seen_by: NodeProcess) -> None:
    """Wait until a member has this state. On a busy host, even a healthy one is suspected now and then."""
    until(lambda: members(seen_by)[name]["state"] == state, f"{seen_by.name} sees that {name} is {state}")


def _json(node: NodeProcess, target: str) -> Any:
    client = Client(node)
    try:
        response = client.call("GET", target)
        assert response.status == 200, response
        return response.json()
    finally:
        client.close()


def converged(nodes: Iterable[NodeProcess]) -> Convergence:
    """True if all nodes report the same root, and clocks without holes."""
    reports = {node.api: status(node) for node in nodes}
    root_count = len({str(report["root"]) for report in reports.values()})
    clock_holes = [report["clock_holes"] for report in reports.values()]
    return Convergence(
        root_count == 1 and not any(clock_holes),
        lambda: f"{differing_at(reports)}; {root_count=}, {clock_holes=}",
    )


def probes_sent(node: NodeProcess) -> int:
    return int(status(node)["counters"]["probes_sent"])


def wait_for_probes(nodes: Iterable[NodeProcess], count: int) -> None:
    """Wait until the failure detector of each node has sent ``count`` more probes."""
    targets = [(node, probes_sent(node) + count) for node in nodes]
    until(lambda: all(probes_sent(node) >= target for node, target in targets), "more probes")


def check_writes_survive(node: NodeProcess, acknowledged: dict[str, str]) -> None:
    """Assert that ``node`` serves every acknowledged write, with its value."""
    client = Client(node)
    wrong = [
        (key, response.status, response.body[:200])
        for key, value in acknowledged.items()
        if (response := client.get(key)).body != value.encode()
    ]
    client.close()
    assert not wrong, f"{len(wrong)} of {len(acknowledged)} acknowledged writes are not served: {wrong[:5]}"


@dataclass
class WriteLoad:
    """Writes new keys to one node from a few threads, and remembers what was acknowledged."""

    node: NodeProcess
    prefix: str
    threads: int = 4
    value: str = "v"
    pause_s: float = 0.0
    acknowledged: dict[str, str] = field(default_factory=dict)
    dots: dict[str, str] = field(default_factory=dict)
    rejected: list[Response] = field(default_factory=list)
    unanswered: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._stopped = Event()
        self._workers = [Thread(target=self._work, args=(i,), daemon=True) for i in range(self.threads)]

    def __enter__(self) -> WriteLoad:
        for worker in self._workers:
            worker.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self.join()

    def join(self) -> None:
        """Wait until the threads end: when the block is left, or when the node no longer answers."""
        for worker in self._workers:
            worker.join(DEADLINE_S)
            assert not worker.is_alive(), "a client of the load hangs"

    def _work(self, worker: int) -> None:
        client, number = Client(self.node), 0
        while not self._stopped.wait(self.pause_s):
            key, number = f"{self.prefix}-{worker}-{number}", number + 1
            value = f"{key} {self.value}"
            try:
                response = client.put(key, value)
            except OSError, HTTPException:
                self.unanswered.append(key)
                break
            if response.status in ACKNOWLEDGED:
                self.dots[key] = response.headers["kv-dot"]
                self.acknowledged[key] = value
            else:
                self.rejected.append(response)
        client.close()


def write_and_read(writer: NodeProcess, reader: NodeProcess, phase: str) -> bytes:
    """Write at one node and read at another, both with a majority. Return the last value."""
    for number in range(50):
        value = f"{phase} {number}".encode()
        assert call(writer, "PUT", MAJORITY_TARGET, value).status in (201, 204)
        assert call(reader, "GET", MAJORITY_TARGET).body == value
    return value
