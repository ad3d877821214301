"""A node with a Redis port in its own thread, and a minimal client that preserves the reply types."""

import json
import socket
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from io import StringIO

import uvloop

from kvgossip.resp.server import start_redis
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.transport.websocket import bind
from tests.api.server import LoopbackCluster, RunningServer, memory_node, run_on, serving
from tests.waiting import DEADLINE_S, until

TOKEN = "t" * 40
"""The token of the account ``app`` in the fixture ``accounts``."""


class Error(str):
    pass


class Members(list):
    pass


def encode(*words):
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


class Client:
    """Call it with a space-separated command, and optionally further arguments."""

    def __init__(self, sock):
        self.sock, self.file = sock, sock.makefile("rb")

    def __call__(self, line, *more):
        self.sock.sendall(encode(*line.split(), *more))
        return self.read()

    def pipeline(self, *commands):
        words = [command.split() if isinstance(command, str) else command for command in commands]
        self.sock.sendall(b"".join(encode(*arguments) for arguments in words))
        return [self.read() for _ in commands]

    def read(self):
        line = self.file.readline()
        if not line:
            raise EOFError
        type_byte, rest = line[:1], line[1:-2]
        if type_byte in b"+-":
            return (Error if type_byte == b"-" else str)(rest.decode())
        if type_byte == b"_" or (type_byte in b"$*" and rest == b"-1"):
            return None
        if type_byte == b":":
            return int(rest)
        if type_byte in b"$=":
            return self.file.read(int(rest) + 2)[:-2]
        if type_byte == b"%":
            return {self.read(): self.read() for _ in range(int(rest))}
        assert type_byte in b"*~>", line
        return (Members if type_byte == b"~" else list)(self.read() for _ in range(int(rest)))

    def is_closed(self):
        try:
            return self.file.read(1) == b""
        except ConnectionResetError:
            return True

    def close(self):
        self.file.close()
        self.sock.close()


@dataclass
class Port:
    http: RunningServer
    port: int
    listener: object
    log: StringIO
    clients: ExitStack

    @property
    def node(self):
        return self.http.node

    def connect(self, context=None):
        sock = socket.create_connection(("127.0.0.1", self.port), timeout=DEADLINE_S)
        client = Client(sock if context is None else context.wrap_socket(sock, server_hostname="localhost"))
        self.clients.callback(client.close)
        return client

    def run(self, work):
        return run_on(self.http.loop, work)

    def in_loop(self, step):
        return self.http.in_loop(step)


@contextmanager
def redis_port(name="n1", *, make_loop=uvloop.new_event_loop, **settings):
    log = StringIO()
    node = memory_node(name, log_to=log, **settings)
    with serving(node, make_loop) as server:
        listening = bind(Endpoint("127.0.0.1", 0))
        port = Port(server, listening.getsockname()[1], None, log, ExitStack())
        port.listener = port.run(start_redis(node, listening))
        try:
            with port.clients:
                yield port
        finally:
            if listening.fileno() >= 0:
                port.run(port.listener.close())
        assert node.counters()["internal_errors"] == 0, log.getvalue()


@contextmanager
def cluster(count, data_dirs=(), zones=(), **settings):
    with LoopbackCluster(redis_port, allow_faults=True, **settings) as nodes:
        for index in range(count):
            own = {"zone": zones[index]} if zones else {}
            nodes.join(f"n{index}", data_dir=data_dirs[index] if index < len(data_dirs) else None, **own)
        nodes.wait_until_alive()
        yield list(nodes.servers.values())


def partition(isolated, others):
    names = [port.node.settings.node for port in others]
    faults = json.dumps({"drop_to": names, "drop_from": names}).encode()
    assert isolated.http.call("POST", "/v1/faults", faults).status == 200


def heal(ports):
    ports[0].http.heal()
    until(lambda: len({port.http.get("/v1/status").json()["root"] for port in ports}) == 1, "converged")
