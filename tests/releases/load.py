"""Clients that write to all nodes of a cluster while some of them are restarted.

Each request goes to a random node, as behind a load balancer, so contexts travel between versions. A client
that hits a stopped node continues with another. It uses only contexts from reads, because the context in a
write response may cover values that the client never saw.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from http.client import HTTPException
from random import Random
from threading import Event, Thread

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import ACKNOWLEDGED, Client, Response
from tests.releases.history import Timestamp, Write, find_violation
from tests.releases.typed_load import TypedClient
from tests.releases.visible_state import siblings, target
from tests.waiting import DEADLINE_S, until

CLIENTS = 3
PAUSE_S = 0.02
KV_KEYS = 40
MV_KEYS = 15
LARGE_SHARE = 0.02
LARGE_BYTES = 80_000
JSON = {"Accept": "application/json"}


class LoadClient:
    """One client. Each value that it writes starts with a unique word."""

    def __init__(self, name: str) -> None:
        self.writes: list[Write] = []
        self.rejected: list[str] = []
        """Error responses that a healthy cluster must not return."""
        self._name = name
        self._random = Random(name)
        self._reads: dict[str, tuple[str, frozenset[str]]] = {}
        """For each ``mv`` key, an unused context and the values that were read with it."""
        self._connections: dict[str, Client] = {}

    def work(self, nodes: Sequence[NodeProcess], stopped: Event) -> None:
        """Read and write until ``stopped``."""
        while not stopped.wait(PAUSE_S):
            self._step(nodes)
        for connection in self._connections.values():
            connection.close()

    def resolve(self, node: NodeProcess, key: str) -> None:
        """Read an ``mv`` key, and replace all that was read by one value."""
        self._read(node, key)
        self._write(node, "mv", key)

    def _step(self, nodes: Sequence[NodeProcess]) -> None:
        draw, node = self._random.random(), self._random.choice(nodes)
        if draw < 0.5:
            self._write(node, "kv", str(self._random.randrange(KV_KEYS)), is_delete=draw < 0.1)
            return
        key = str(self._random.randrange(MV_KEYS))
        if draw < 0.55:
            self._reads.pop(key, None)  # a blind write
        elif key not in self._reads:
            self._read(node, key)
            return
        self._write(node, "mv", key, is_delete=0.55 <= draw < 0.6)

    def _read(self, node: NodeProcess, key: str) -> None:
        try:
            response = self._client(node).call("GET", path_of("mv", key), headers=JSON)
        except OSError, HTTPException:
            return
        if "kv-context" in response.headers:
            self._reads[key] = response.headers["kv-context"], frozenset(values_of("mv", response))

    def _write(self, node: NodeProcess, kind: str, key: str, *, is_delete: bool = False) -> None:
        """Write or delete a key. An ``mv`` write sends the context of the last read, if it is unused."""
        context, observed = self._reads.pop(key, (None, frozenset())) if kind == "mv" else (None, frozenset())
        value = None if is_delete else f"{self._name}-{len(self.writes)}"
        padding = b" " * (LARGE_BYTES if self._random.random() < LARGE_SHARE else 1)
        body = None if value is None else value.encode() + padding
        method = "DELETE" if is_delete else "PUT"
        timestamp: Timestamp | None = None
        try:
            response = self._client(node).call(
                method, path_of(kind, key), body, {"Kv-Context": context} if context else {}
            )
        except ConnectionRefusedError:
            return  # nothing was sent
        except OSError, HTTPException:
            pass  # it may have been stored
        else:
            if response.status in ACKNOWLEDGED:
                timestamp = stamp_of(response)
            elif response.status != 503:
                self.rejected.append(f"{node.name}: {method} {kind} {key} {context}: {response.problem}")
                return
            elif response.problem != "outcome-unknown":
                return  # the node starts or stops, and has stored nothing
        self.writes.append(Write(node.name, kind, key, value, timestamp, observed))

    def _client(self, node: NodeProcess) -> Client:
        return self._connections.setdefault(node.name, Client(node))


class Load:
    """Some clients, and all that they have written in any number of phases."""

    def __init__(self) -> None:
        self._clients = [LoadClient(f"client{number}") for number in range(CLIENTS)]
        self._typed = [TypedClient()]

    @contextmanager
    def running(self, nodes: Sequence[NodeProcess]) -> Iterator[None]:
        """Let the clients work on these nodes until the end of the block."""
        stopped = Event()
        workers = [client.work for client in self._clients] + [client.work for client in self._typed]
        threads = [Thread(target=work, args=(nodes, stopped), daemon=True) for work in workers]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stopped.set()
            for thread in threads:
                thread.join(DEADLINE_S)
        assert not any(thread.is_alive() for thread in threads), "a client of the load hangs"

    def wait_acknowledged(self, nodes: Sequence[NodeProcess], count: int) -> None:
        """Wait until each node has acknowledged ``count`` more writes, and one more of each type."""
        before = [(client, node, client.acknowledged_by(node)) for client in self._typed for node in nodes]
        targets = [self._acknowledged_count(node) + count for node in nodes]
        until(
            lambda: all(
                self._acknowledged_count(node) >= minimum
                for node, minimum in zip(nodes, targets, strict=True)
            ),
            f"each node has acknowledged {count} more writes",
        )
        until(
            lambda: all(len(client.acknowledged_by(node) - old) == len(old) for client, node, old in before),
            "each node has acknowledged a write of each type",
        )

    def resolve(self, nodes: Sequence[NodeProcess]) -> None:
        """Replace the siblings of each ``mv`` key by one value, at one node or another."""
        for number in range(MV_KEYS):
            self._clients[0].resolve(nodes[number % len(nodes)], str(number))

    def check_no_loss(self, node: NodeProcess) -> None:
        """Assert that a node has every acknowledged write, and no superseded value."""
        rejected = [response for client in self._clients for response in client.rejected]
        assert not rejected, f"{len(rejected)} requests were refused: {rejected[:5]}"
        written: dict[tuple[str, str], list[Write]] = defaultdict(list)
        for write in self._writes():
            written[write.kind, write.key].append(write)
        client, wrong = Client(node), []
        for (kind, key), writes in written.items():
            seen = set(values_of(kind, client.call("GET", path_of(kind, key), headers=JSON)))
            violation = find_violation(writes, seen)
            if violation is not None:
                wrong.append(f"{kind} {key} {violation}")
        client.close()
        assert not wrong, f"{node.name}: {len(wrong)} of {len(written)} keys are wrong: {wrong[:5]}"
        for typed in self._typed:
            typed.check_no_loss(node)

    def _acknowledged_count(self, node: NodeProcess) -> int:
        return sum(write.node == node.name and write.timestamp is not None for write in self._writes())

    def _writes(self) -> list[Write]:
        return [write for client in self._clients for write in client.writes]


def path_of(kind: str, key: str) -> str:
    """Return the URL path of a load key. Its prefix keeps it apart from the release's data."""
    return target(kind, f"load/{key}")


def values_of(kind: str, response: Response) -> Iterable[str]:
    """The first word of each value of a key."""
    if kind == "mv":
        bodies = [body for _, body in siblings(response)]
    else:
        bodies = [response.body] if response.status == 200 else []
    return [body.split(b" ", 1)[0].decode() for body in bodies]


def stamp_of(response: Response) -> Timestamp:
    milliseconds, logical = response.headers["kv-stamp"].split(".")
    return int(milliseconds), int(logical)
