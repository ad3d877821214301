"""Clusters of kvgossip nodes and of Serf agents behind one interface, for ``python -m bench serf``.

A constructor returns once all members know each other.
"""

import os
import socket
import subprocess
import sys
import time
from base64 import b64encode
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from typing import Protocol

import msgpack

from kvgossip.lab.local_cluster import LocalCluster, free_addresses

TIMEOUT_S = 180.0
POLL_S = 0.2


class GossipCluster(Protocol):
    pids: list[int]

    def watch(self, node: int) -> socket.socket:
        """Return a stream that carries the name of every later update that reaches the node."""

    def send(self, node: int, name: str, value: bytes) -> None: ...


class KvgossipCluster:
    def __init__(self, count: int, cleanup: ExitStack) -> None:
        cluster = cleanup.enter_context(LocalCluster(count))
        cleanup.callback(cluster.kill)
        for node in cluster.nodes:  # like Serf, they keep everything in memory
            at = node.command.index("--data-dir")
            node.command[at : at + 2] = ["--in-memory"]
        cluster.start()
        cluster.wait_ready(TIMEOUT_S)
        check = f"check --url {cluster.nodes[0].url} --members {count} --wait {TIMEOUT_S:.0f}"
        subprocess.check_output([sys.executable, "-m", "kvgossip", *check.split()])
        self.pids = [node.process.pid for node in cluster.nodes]
        self._cleanup = cleanup
        self._addresses = [node.api for node in cluster.nodes]
        self._writers = [
            cleanup.enter_context(closing(HTTPConnection(address, timeout=TIMEOUT_S)))
            for address in self._addresses
        ]

    def watch(self, node: int) -> socket.socket:
        stream = _connect(self._addresses[node], self._cleanup)
        stream.sendall(b"GET /v1/kv?watch HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        if not (head := stream.recv(4_096)).startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"a watch was refused: {head!r}")
        return stream

    def send(self, node: int, name: str, value: bytes) -> None:
        self._writers[node].request("PUT", f"/v1/kv/{name}", value)
        response = self._writers[node].getresponse()
        body = response.read()
        if response.status != 201:
            raise RuntimeError(f"a write got {response.status}: {body!r}")


class SerfCluster:
    """Uses the agents' RPC protocol, in which a request is a header and a body in MessagePack."""

    def __init__(self, count: int, cleanup: ExitStack) -> None:
        self._cleanup = cleanup
        self._addresses, peers = free_addresses(count), free_addresses(count)
        key = b64encode(os.urandom(32)).decode()
        shared = f"serf agent -encrypt={key} -log-level=err -retry-join={peers[0]} -retry-interval=1s"
        agents = []
        for number, (address, peer) in enumerate(zip(self._addresses, peers, strict=True)):
            command = f"{shared} -node=n{number} -bind={peer} -rpc-addr={address}"
            agents.append(cleanup.enter_context(subprocess.Popen(command.split(), stdout=subprocess.DEVNULL)))
            cleanup.callback(agents[-1].kill)
        self.pids = [agent.pid for agent in agents]
        deadline_s = time.monotonic() + TIMEOUT_S
        for address in self._addresses:
            while _output(f"serf members -rpc-addr={address}").count("alive") < count:
                if time.monotonic() > deadline_s or any(agent.poll() is not None for agent in agents):
                    raise RuntimeError("the Serf agents have not formed a cluster")
                time.sleep(POLL_S)
        self._writers = [self._open(node) for node in range(count)]

    def watch(self, node: int) -> socket.socket:
        stream = self._open(node)
        _call(stream, "stream", Type="user")
        return stream

    def send(self, node: int, name: str, value: bytes) -> None:
        _call(self._writers[node], "event", Name=name, Payload=value, Coalesce=False)

    def _open(self, node: int) -> socket.socket:
        connection = _connect(self._addresses[node], self._cleanup)
        _call(connection, "handshake", Version=1)
        return connection


def serf_version() -> str:
    """Prefer the version of Debian's package, because its 0.9.4 calls itself 0.8.2-dev."""
    with suppress(FileNotFoundError):
        if packaged := _output("dpkg-query --show --showformat=${source:Upstream-Version} serf"):
            return packaged.partition("~")[0]
    return _output("serf version").splitlines()[0].removeprefix("Serf v")


def _call(connection: socket.socket, command: str, **body: object) -> None:
    connection.sendall(
        msgpack.packb({"Command": command, "Seq": 1}) + msgpack.packb(body, use_bin_type=False)
    )
    if error := msgpack.unpackb(connection.recv(4_096))["Error"]:
        raise RuntimeError(f"Serf has refused the command {command}: {error}")


def _connect(address: str, cleanup: ExitStack) -> socket.socket:
    host, _, port = address.rpartition(":")
    return cleanup.enter_context(socket.create_connection((host, int(port)), TIMEOUT_S))


def _output(command: str) -> str:
    return subprocess.run(command.split(), capture_output=True, text=True, check=False).stdout
