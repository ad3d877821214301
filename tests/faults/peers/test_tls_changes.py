"""Three nodes under load change over to TLS."""

import json
import ssl
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from secrets import token_hex
from socket import create_connection
from threading import Event, Lock, Thread
from time import monotonic
from typing import Any

import pytest

from kvgossip.api.http_server.connection import FIRST_REQUEST_S
from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.conftest import MakeCluster
from tests.security.certificates import write_authority, write_certificate
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

PROBLEM_EVENTS = (
    "library",
    "member-down",
    "peer-refused",
    "certificate-refused",
    "internal-error",
    "frame-refused",
)


class Caller:
    """Sends each request on a new connection, with TLS once ``context`` is set."""

    def __init__(self) -> None:
        self.context: ssl.SSLContext | None = None

    def open(self, node: NodeProcess) -> HTTPConnection:
        """Raises ``OSError`` if the node is not there. Nothing was sent then."""
        connection = (
            HTTPConnection(node.api, timeout=DEADLINE_S)
            if self.context is None
            else HTTPSConnection(node.api, timeout=DEADLINE_S, context=self.context)
        )
        connection.connect()
        return connection

    def call(
        self, node: NodeProcess, method: str, target: str, body: bytes | None = None
    ) -> tuple[int, bytes]:
        connection = self.open(node)
        try:
            connection.request(method, target, body)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def has(self, node: NodeProcess, key: str, value: bytes) -> bool:
        return self.call(node, "GET", f"/v1/kv/{key}") == (200, value)

    def find_lost(self, node: NodeProcess, written: dict[str, bytes]) -> list[str]:
        """The keys that have another value, or none. Asks for all of them over one connection."""
        connection, lost = self.open(node), []
        for key, value in written.items():
            connection.request("GET", f"/v1/kv/{key}")
            if connection.getresponse().read() != value:
                lost.append(key)
        connection.close()
        return lost

    def json(self, node: NodeProcess, target: str) -> Any:
        return json.loads(self.call(node, "GET", target)[1])

    def is_ready(self, node: NodeProcess) -> bool:
        node.check_alive()
        try:
            return self.call(node, "GET", "/readyz")[0] == 200
        except OSError:
            return False

    def alive(self, node: NodeProcess) -> set[str]:
        """The members that a node sees alive."""
        members = self.json(node, "/v1/cluster/members")["members"]
        return {member["name"] for member in members if member["state"] == "alive"}

    def all_alive(self, nodes: list[NodeProcess]) -> bool:
        return all(len(self.alive(node)) == len(nodes) for node in nodes)


class Load:
    """Clients that write and read, and fail over if a node is down or responds with 503."""

    def __init__(self, caller: Caller, nodes: list[NodeProcess]) -> None:
        self.written: dict[str, bytes] = {}
        self.failed: list[str] = []
        self._caller = caller
        self._nodes = nodes
        self._workers_on_tls: set[int] = set()
        self._stopped = Event()
        self._lock = Lock()
        self._threads = [Thread(target=self._work, args=(number,), daemon=True) for number in range(3)]

    def __enter__(self) -> Load:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join(DEADLINE_S)
            assert not thread.is_alive(), "a client of the load hangs"

    def switch_to_tls(self, context: ssl.SSLContext) -> None:
        """Return once no plaintext request is pending.

        A stopping node drops SYNs, and a retransmission may arrive several restarts later.
        """
        self._caller.context = context
        until(lambda: len(self._workers_on_tls) == len(self._threads), "all clients use TLS")

    def _work(self, worker: int) -> None:
        number = worker
        while not self._stopped.wait(0.02):
            if self._caller.context is not None:
                self._workers_on_tls.add(worker)
            key, value = f"load-{worker}-{number}", token_hex(8).encode()
            self._request(number, "PUT", key, value)
            with self._lock:
                self.written[key] = value
            self._request(number + 1, "GET", "load-0-0", None)
            number += 1

    def _request(self, first: int, method: str, key: str, body: bytes | None) -> None:
        for attempt in range(1_000):
            node = self._nodes[(first + attempt) % len(self._nodes)]
            began_s, sent_s = monotonic(), None
            try:
                connection = self._caller.open(node)
            except OSError:
                continue
            try:
                connection.request(method, f"/v1/kv/{key}", body)
                sent_s = monotonic()
                status = connection.getresponse().status
            except (OSError, HTTPException) as error:
                if (sent_s or monotonic()) - began_s >= FIRST_REQUEST_S:
                    continue  # a busy host delayed the request for longer than a stopping node waits
                self.failed.append(f"{method} {key} at {node.name}: {error!r}")
                return
            finally:
                connection.close()
            if status != 503:
                if status not in (200, 201, 204):
                    self.failed.append(f"{method} {key} at {node.name}: {status}")
                return
        self.failed.append(f"{method} {key}: no node answers")


def test_rolling_switch_to_tls_causes_no_failed_request_or_split(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    nodes = make_cluster(3).nodes
    for node in nodes:
        write_certificate(tmp_path / f"{node.name}.pem")
        node.start()
    caller, over_tls = Caller(), ssl.create_default_context(cafile=write_authority(tmp_path))
    until(lambda: all(caller.is_ready(node) for node in nodes), "all are ready")
    until(lambda: caller.all_alive(nodes), "all know each other")
    assert caller.call(nodes[0], "PUT", "/v1/kv/load-0-0", b"x")[0] == 201
    until(lambda: all(caller.call(n, "GET", "/v1/kv/load-0-0")[0] == 200 for n in nodes), "it is everywhere")
    plain = [list(node.command) for node in nodes]
    with Load(caller, nodes) as load:
        for mode in ("allow", "require"):
            for node, command in zip(nodes, plain, strict=True):
                assert node.stop() == 0
                node.command = [*command, "--tls-cert", str(tmp_path / f"{node.name}.pem"), "--tls", mode]
                node.start()
                until(partial(caller.is_ready, node), f"{node.name} is ready")
                until(lambda: caller.all_alive(nodes), "all know each other again")
            if mode == "allow":
                load.switch_to_tls(over_tls)
        until(lambda: len(load.written) > 100, "the clients have written enough")
    assert not load.failed, f"{len(load.failed)} of {len(load.written)}: {load.failed[:5]}"
    until(lambda: len({caller.json(node, "/v1/status")["root"] for node in nodes}) == 1, "all hold the same")
    for node in nodes:
        lost = caller.find_lost(node, load.written)
        assert not lost, f"{node.name} lost {len(lost)}: {lost[:5]}"
        events = [
            line
            for line in node.log.read_text().splitlines()
            if any(f'"{name}"' in line for name in PROBLEM_EVENTS)
        ]
        assert not events, f"{node.name}: {events[:3]}"
        with create_connection(tuple(node.peer.rsplit(":", 1)), timeout=DEADLINE_S) as raw:  # type: ignore[arg-type]
            raw.sendall(b"GET /v1/peer/names/localhost HTTP/1.1\r\nHost: n\r\n\r\n")
            assert raw.recv(100).startswith(b"HTTP/1.1 404 ")
