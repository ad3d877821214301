"""Joining through a seed: redirects are not followed, and pure-Python msgpack interoperates."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from threading import Thread

import pytest

from kvgossip.lab.local_cluster import LocalCluster
from tests.cli.node_processes import EPHEMERAL_PORTS
from tests.cli.processes import command, read_until
from tests.faults.calls import WriteLoad, check_writes_survive, converged, members
from tests.waiting import DEADLINE_S, until


@contextmanager
def canned_server(response: bytes) -> Iterator[tuple[str, list[bytes]]]:
    """Serve a fixed response. Yields the server's address and the list of received requests."""
    requests: list[bytes] = []

    def serve() -> None:
        with suppress(OSError):  # closed: the block has ended
            while True:
                client, _ = listening.accept()
                with client:
                    requests.append(client.recv(4_096))
                    client.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as listening:
        Thread(target=serve, daemon=True).start()
        try:
            yield f"127.0.0.1:{listening.getsockname()[1]}", requests
        finally:
            listening.shutdown(socket.SHUT_RDWR)


@pytest.mark.slow
def test_a_seed_that_redirects_is_not_followed() -> None:
    with canned_server(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n") as (
        redirect_target,
        followed,
    ):
        redirect = f"HTTP/1.1 302 Found\r\nLocation: http://{redirect_target}/\r\nContent-Length: 0\r\n\r\n"
        with (
            canned_server(redirect.encode()) as (seed, seed_requests),
            command("serve", *EPHEMERAL_PORTS, "--seeds", seed, "--wait-for-seeds", "0") as process,
        ):
            read_until(process, "is ready")
            until(lambda: len(seed_requests) >= 2, "the seed is tried again")
    assert not followed


@pytest.mark.slow
def test_pure_python_and_c_msgpack_interoperate() -> None:
    """As on a platform for which msgpack has no wheel."""
    with LocalCluster(2) as cluster:
        pure, other = cluster.nodes
        pure.command = ["env", "MSGPACK_PUREPYTHON=1", *pure.command]
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        until(lambda: len(members(pure)) == len(members(other)) == 2, "they know each other")
        with (
            WriteLoad(pure, "pure", 2, pause_s=0.002) as pure_load,
            WriteLoad(other, "other", 2, pause_s=0.002) as other_load,
        ):
            until(lambda: min(len(pure_load.acknowledged), len(other_load.acknowledged)) >= 100, "writes run")
        until(lambda: converged(cluster.nodes), "both hold the same")
        for node in cluster.nodes:
            check_writes_survive(node, pure_load.acknowledged | other_load.acknowledged)
