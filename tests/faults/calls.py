"""HTTP calls for the rows of the fault matrix, and a load that remembers which writes were acknowledged."""

import json
import time
from base64 import b64decode
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from threading import Event, Thread
from typing import Any
from urllib.parse import quote

from kvgossip.cli.local_cluster import NodeProcess

CALL_TIMEOUT_S = 10.0
ACKNOWLEDGED = (201, 204)


@dataclass(frozen=True)
class Answer:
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
    """One kept connection to one node. Raises ``OSError`` or ``HTTPException`` if the node is not there."""

    def __init__(self, node: NodeProcess, timeout_s: float = CALL_TIMEOUT_S) -> None:
        self._connection = HTTPConnection(node.api, timeout=timeout_s)

    def call(
        self, method: str, target: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> Answer:
        try:
            self._connection.request(method, target, body, headers or {})
            response = self._connection.getresponse()
            answered = {name.lower(): value for name, value in response.getheaders()}
            return Answer(response.status, answered, response.read())
        except (OSError, HTTPException):
            self._connection.close()
            raise

    def put(self, key: str, value: str) -> Answer:
        return self.call("PUT", f"/v1/kv/{quote(key)}", value.encode())

    def get(self, key: str) -> Answer:
        return self.call("GET", f"/v1/kv/{quote(key)}")

    def close(self) -> None:
        self._connection.close()


def call(node: NodeProcess, method: str, target: str, body: bytes | None = None) -> Answer:
    """One call on a connection of its own."""
    client = Client(node)
    try:
        return client.call(method, target, body)
    finally:
        client.close()


def put(node: NodeProcess, key: str, value: str) -> Answer:
    return call(node, "PUT", f"/v1/kv/{quote(key)}", value.encode())


def get(node: NodeProcess, key: str) -> Answer:
    return call(node, "GET", f"/v1/kv/{quote(key)}")


def put_mv(node: NodeProcess, key: str, value: str) -> Answer:
    """Write an ``mv`` value without a context, so that it stands beside whatever is there."""
    return call(node, "PUT", f"/v1/mv/{quote(key)}", value.encode())


def siblings(node: NodeProcess, key: str) -> set[str]:
    """The values of an ``mv`` key."""
    answer = call(node, "GET", f"/v1/mv/{quote(key)}")
    if answer.status == 300:
        return {b64decode(sibling["value"]).decode() for sibling in answer.json()}
    return {answer.body.decode()} if answer.status == 200 else set()


def holds(node: NodeProcess, key: str) -> bool:
    return get(node, key).status == 200


def status(node: NodeProcess) -> dict[str, Any]:
    return dict(_json(node, "/v1/status"))


def members(node: NodeProcess) -> dict[str, dict[str, Any]]:
    """What a node says of the members, by name."""
    return {member["name"]: member for member in _json(node, "/v1/cluster/members")["members"]}


def _json(node: NodeProcess, target: str) -> Any:
    client = Client(node)
    try:
        answer = client.call("GET", target)
        assert answer.status == 200, answer
        return answer.json()
    finally:
        client.close()


def until(claim: Callable[[], object], what: str, timeout_s: float = 20.0, *, pause_s: float = 0.05) -> float:
    """Wait until ``claim`` is true. Returns the seconds that it took."""
    began_s = time.monotonic()
    while not claim():
        assert time.monotonic() < began_s + timeout_s, f"after {timeout_s:.0f} s still not: {what}"
        time.sleep(pause_s)
    return time.monotonic() - began_s


def converged(nodes: Iterable[NodeProcess]) -> bool:
    """True if all nodes report the same root, and clocks without holes."""
    reports = [status(node) for node in nodes]
    return len({str(one["root"]) for one in reports}) == 1 and not any(one["clock_holes"] for one in reports)


def check_kept(node: NodeProcess, acknowledged: dict[str, str]) -> None:
    """Assert that ``node`` serves every acknowledged write, with its value."""
    client = Client(node)
    lost = [key for key, value in acknowledged.items() if client.get(key).body != value.encode()]
    client.close()
    assert not lost, f"{len(lost)} of {len(acknowledged)} acknowledged writes are lost: {lost[:5]}"


@dataclass
class Load:
    """Writes new keys to one node from a few threads, and remembers what was acknowledged."""

    node: NodeProcess
    prefix: str
    threads: int = 4
    value: str = "v"
    pause_s: float = 0.0
    acknowledged: dict[str, str] = field(default_factory=dict)
    dots: dict[str, str] = field(default_factory=dict)
    refused: list[Answer] = field(default_factory=list)
    unanswered: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._stopped = Event()
        self._workers = [Thread(target=self._work, args=(i,), daemon=True) for i in range(self.threads)]

    def __enter__(self) -> "Load":
        for worker in self._workers:
            worker.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self.join()

    def join(self, timeout_s: float = 30.0) -> None:
        """Wait until the threads end: when the block is left, or when the node no longer answers."""
        deadline_s = time.monotonic() + timeout_s
        for worker in self._workers:
            worker.join(max(0.0, deadline_s - time.monotonic()))
            assert not worker.is_alive(), "a client of the load hangs"

    def _work(self, worker: int) -> None:
        client, number = Client(self.node), 0
        while not self._stopped.wait(self.pause_s):
            key, number = f"{self.prefix}-{worker}-{number}", number + 1
            value = f"{key} {self.value}"
            try:
                answer = client.put(key, value)
            except (OSError, HTTPException):
                self.unanswered.append(key)
                break
            if answer.status in ACKNOWLEDGED:
                self.dots[key] = answer.headers["kv-dot"]
                self.acknowledged[key] = value
            else:
                self.refused.append(answer)
        client.close()
