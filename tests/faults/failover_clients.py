"""Clients that fail over between nodes, as behind a load balancer, and record failed requests."""

from collections.abc import Sequence
from http.client import HTTPException
from random import Random
from threading import Event, Thread

from kvgossip.api.http_server.connection import FIRST_REQUEST_S
from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import ACKNOWLEDGED, Client, Response
from tests.releases.visible_state import siblings
from tests.waiting import DEADLINE_S, until

TRIES_MAX = 200
"""The maximum number of attempts per request, each on a random node."""
TRY_PAUSE_S = 0.02


class FailoverLoad:
    """Writes ``kv`` keys, and updates ``mv`` keys with the context of their last read.

    A client fails over on a refused connection or a 503. Any other error is recorded in ``failed``. Like
    common HTTP libraries, it retries a request if a keep-alive connection turns out to be closed. It also
    retries if a busy host delayed its first request beyond the time for which a stopping node waits.
    """

    def __init__(self, nodes: Sequence[NodeProcess], *, threads: int = 3, pause_s: float = 0.03) -> None:
        self.acknowledged: dict[str, str] = {}
        """The last acknowledged value of each path."""
        self.failed: list[str] = []
        self.failover_count = 0
        """Tries that ended with a refused connection or a 503."""
        self._nodes = nodes
        self._pause_s = pause_s
        self._stopped = Event()
        self._workers = [Thread(target=self._work, args=(i,), daemon=True) for i in range(threads)]

    def __enter__(self) -> FailoverLoad:
        for worker in self._workers:
            worker.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        for worker in self._workers:
            worker.join(DEADLINE_S)
            assert not worker.is_alive(), "a client of the load hangs"

    def wait_for_writes(self, count: int) -> None:
        """Wait until ``count`` more keys are written."""
        expected = len(self.acknowledged) + count
        until(lambda: len(self.acknowledged) >= expected, f"{count} more writes")

    def lost_at(self, node: NodeProcess) -> list[str]:
        """Return the paths whose last acknowledged value is missing on ``node``.

        An earlier value may remain as a sibling, because the client may have read from a node that lacked it.
        """
        client, lost = Client(node), []
        for path, value in self.acknowledged.items():
            is_mv = path.startswith("/v1/mv/")
            response = client.call("GET", path, None, {"Accept": "application/json"} if is_mv else {})
            if value.encode() not in ([body for _, body in siblings(response)] if is_mv else [response.body]):
                lost.append(path)
        client.close()
        return lost

    def _work(self, worker: int) -> None:
        random, connections, number = Random(worker), dict[str, Client](), 0
        mv_path = f"/v1/mv/roaming-{worker}"
        while not self._stopped.wait(self._pause_s):
            number += 1
            self._write(random, connections, f"/v1/kv/roaming-{worker}-{number}", f"value {number}", None)
            read = self._request(random, connections, "GET", mv_path)
            if read is not None:
                # A retry would create two siblings, so this write uses a fresh connection.
                fresh: dict[str, Client] = {}
                self._write(random, fresh, mv_path, f"value {number}", read.headers.get("kv-context"))
                _close(fresh)
        _close(connections)

    def _write(
        self, random: Random, connections: dict[str, Client], path: str, value: str, context: str | None
    ) -> None:
        headers = {} if context is None else {"Kv-Context": context}
        response = self._request(random, connections, "PUT", path, value.encode(), headers)
        if response is not None and response.status in ACKNOWLEDGED:
            self.acknowledged[path] = value
        elif response is not None:
            self.failed.append(f"PUT {path}: {response.status} {response.body!r}")

    def _request(
        self,
        random: Random,
        connections: dict[str, Client],
        method: str,
        path: str,
        body: bytes | None = None,
        headers: dict[str, str] | None = None,
    ) -> Response | None:
        """Try random nodes until one responds. ``connections`` caches one connection per node."""
        for _ in range(TRIES_MAX):
            node = random.choice(self._nodes)
            client = connections.pop(node.name, None)
            is_reused = client is not None
            client = client or Client(node)
            try:
                response = client.call(method, path, body, headers)
            except ConnectionRefusedError:
                response = None
            except (OSError, HTTPException) as error:
                if is_reused or client.sending_s >= FIRST_REQUEST_S:
                    continue
                self.failed.append(f"{method} {path} at {node.name}: {error!r}")
                return None
            if response is not None and response.status != 503:
                connections[node.name] = client
                return response
            client.close()
            self.failover_count += 1
            self._stopped.wait(TRY_PAUSE_S)
        self.failed.append(f"{method} {path}: no node answers")
        return None


def _close(clients: dict[str, Client]) -> None:
    for client in clients.values():
        client.close()
