"""Test support: in-process nodes with HTTP and Redis ports, whose cluster replicates its accounts."""

import json
import socket
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from unittest.mock import patch

import pytest

from kvgossip.cli.data.restore_into import restore_into
from kvgossip.model.member import AccountMode
from kvgossip.security.auth import authenticator
from tests.api.server import HttpResult, LoopbackCluster
from tests.resp.port import Client, Port, redis_port
from tests.runtime import nodes
from tests.security.accounts import token, write_accounts
from tests.waiting import DEADLINE_S, until

ACCOUNTS = {"admin": [token("admin"), "write", "operate"], "app": [token("app"), "write app/"]}


class AccountCluster(LoopbackCluster):
    """Each account of ``ACCOUNTS`` has its name as its token. Leaving the context stops all nodes."""

    def __init__(self, directory: Path) -> None:
        secret_file = directory / "secret"
        super().__init__(
            redis_port, directory, secret_file=secret_file, allow_faults=True, tuning=nodes.FAST_TUNING
        )
        secret_file.write_text("x" * 32)

    def __exit__(self, *details) -> bool:
        # A node that cannot hand over its writes would wait for seconds, and no test looks at it any more.
        with patch("kvgossip.runtime.graceful_leave.LEAVE_TIMEOUT_MS", 0):
            return super().__exit__(*details)

    def file(self, name: str, *, replicates: bool = False, **more: list[str]) -> Path:
        path = write_accounts(self.directory / f"{name}.accounts", **{**ACCOUNTS, **more})
        path.write_text(path.read_text() + "replicate\n" * replicates)
        return path

    def replicating(self, count: int) -> list[Port]:
        """Start a node whose file opts in, and further nodes without a file."""
        ports = [self.start("n0", accounts=self.file("n0", replicates=True))]
        until(lambda: ports[0].node.accounts.ledger, "the first node has opted in")
        ports += [self.start(f"n{index}", ports[0]) for index in range(1, count)]
        wait_replicating(*ports)
        return ports


def wait_replicating(*ports: Port) -> None:
    def is_done(port: Port) -> bool:
        is_current = port.node.accounts.mode is AccountMode.CLUSTER and port.node.is_ready
        return is_current and list(states(port).values()).count("alive") == len(ports)

    until(lambda: all(map(is_done, ports)), "all nodes accept the replicated accounts")


def states(port: Port) -> dict[str, str]:
    return port.in_loop(lambda: nodes.states(port.node))


def call(port: Port, method: str, target: str, body: object = None, *, secret: str = "admin") -> HttpResult:
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    return port.http.call(method, target, data, {"Authorization": f"Bearer {secret}"})


def login_statuses(secret: str, *ports: Port) -> list[int]:
    return [call(port, "GET", "/v1/account", secret=secret).status for port in ports]


def open_request(port: Port, target: str, secret: str | None = None) -> socket.socket:
    """Send a GET on a connection that stays open, and wait for the start of a successful response."""
    sock = port.clients.enter_context(socket.create_connection(("127.0.0.1", port.http.port), DEADLINE_S))
    authorization = f"Authorization: Bearer {secret}\r\n" if secret else ""
    sock.sendall(f"GET {target} HTTP/1.1\r\nHost: 127.0.0.1\r\n{authorization}\r\n".encode())
    assert sock.recv(13) == b"HTTP/1.1 200 "
    return sock


def status_of(connection: HTTPConnection, method: str, target: str, secret: str | None = None) -> int:
    """Send a request on a connection that stays open."""
    headers = {"Authorization": f"Bearer {secret}"} if secret else {}
    connection.request(method, target, b"1" if method == "PUT" else None, headers)
    response = connection.getresponse()
    response.read()
    return response.status


def restore(cluster: AccountCluster, source: Port, name: str, *, new_cluster: str | None = None) -> None:
    """Create the data directory of the node ``name`` from a backup of ``source``."""
    backup = cluster.directory / "backup"
    backup.write_bytes(call(source, "GET", "/v1/backup").body)
    restore_into(str(backup), cluster.directory / name, new_cluster=new_cluster, needs_confirmation=False)


def redis_as(port: Port, name: str) -> Client:
    client = port.connect()
    assert client("AUTH", name, name) == "OK"
    return client


@pytest.fixture
def cluster_per_test(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[AccountCluster]:
    """Its nodes notice a changed accounts file at once."""
    monkeypatch.setattr(authenticator, "POLL_INTERVAL_S", 0.02)
    with AccountCluster(tmp_path) as cluster:
        yield cluster
