"""What the benchmark needs from a store, and the HTTP and polling code that the stores share."""

import json
import re
import shutil
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event
from typing import Any, ClassVar

from kvgossip.lab.local_cluster import NodeProcess

NODE_COUNT = 3
REQUEST_TIMEOUT_S = 30.0
QUORUM_TIMEOUT_S = 3.0
START_TIMEOUT_S = 90.0

Values = Mapping[str, str]


class StoreError(Exception):
    """A store did not start, or responded to a request with an error."""


class InterruptError(Exception):
    """The benchmark is ending, and this series has to remove its cluster."""


REQUEST_ERRORS = (StoreError, OSError, HTTPException)


class Store(ABC):
    """One cluster, and a client for each of its nodes."""

    name: ClassVar[str]
    title: ClassVar[str]
    settings: ClassVar[str]
    program: ClassVar[str]
    installation: ClassVar[str]
    """How to get ``program``."""
    ports: ClassVar[tuple[int, int]]
    """For clients and for peers."""
    batch_keys: ClassVar[int] = 1_000
    waits_for_quorum: ClassVar[bool] = False
    """Whether the minority lets a write wait instead of rejecting it."""

    def __init__(self, nodes: Sequence[NodeProcess], interrupted: Event) -> None:
        self.nodes = nodes
        self._interrupted = interrupted

    @classmethod
    def is_installed(cls) -> bool:
        return shutil.which(cls.program) is not None

    @classmethod
    @contextmanager
    def unstarted_nodes(cls) -> Iterator[list[NodeProcess]]:
        """Provide nodes with empty directories. Their network assigns the hosts, ``start`` the commands."""
        with TemporaryDirectory(prefix=f"kvgossip-{cls.name}-") as root:
            nodes = []
            for number in range(1, NODE_COUNT + 1):
                name = f"n{number}"
                api, peer = (f"{name}:{port}" for port in cls.ports)
                Path(root, name).mkdir(mode=0o700)
                nodes.append(NodeProcess(name, api, peer, Path(root, name), Path(root, f"{name}.log"), []))
            yield nodes

    def version(self) -> str:
        output = subprocess.check_output([self.program, "--version"], text=True)
        return str(re.findall(r"\d+\.\d+\.\d+", output)[0])

    @abstractmethod
    def start(self) -> None:
        """Start the nodes and make them a cluster."""

    @abstractmethod
    def write(self, node: NodeProcess, values: Values, timeout_s: float = REQUEST_TIMEOUT_S) -> None:
        """Write up to ``batch_keys`` new keys in one request. Raises one of ``REQUEST_ERRORS``."""

    @abstractmethod
    def read(self, node: NodeProcess, keys: Sequence[str]) -> Values:
        """Return this node's own values for up to 100 keys, in one request. Missing keys are left out."""

    def read_range(self, node: NodeProcess, keys: Sequence[str]) -> Values:
        """Like ``read``, for up to 1,000 consecutive keys, which some stores return faster as a range."""
        return self.read(node, keys)

    def sleep(self, seconds: float) -> None:
        """Raises ``InterruptError`` as soon as the benchmark is interrupted."""
        if self._interrupted.wait(max(0.0, seconds)):
            raise InterruptError

    def retry(self, goal: str, attempt: Callable[[], object]) -> None:
        """Repeat ``attempt`` until it neither fails nor returns False. Raises ``StoreError``."""
        deadline_s = time.monotonic() + START_TIMEOUT_S
        failure = ""
        while time.monotonic() < deadline_s:
            self.check_alive()
            try:
                if attempt() is not False:
                    return
            except REQUEST_ERRORS as error:
                failure = f": {error}"
            self.sleep(0.2)
        raise StoreError(f"{self.title} did not {goal} within {START_TIMEOUT_S:.0f} s{failure}")

    def check_alive(self) -> None:
        for node in self.nodes:
            if node.started is not None:
                node.check_alive()


def host_of(node: NodeProcess) -> str:
    return node.api.partition(":")[0]


def request(
    node: NodeProcess,
    method: str,
    path: str,
    body: str = "",
    headers: Mapping[str, str] | None = None,
    timeout_s: float = REQUEST_TIMEOUT_S,
) -> bytes:
    """Return the body of a successful response. Raises one of ``REQUEST_ERRORS``."""
    connection = HTTPConnection(node.api, timeout=timeout_s)
    try:
        connection.request(method, path, body.encode(), dict(headers or {}))
        response = connection.getresponse()
        content = response.read()
    finally:
        connection.close()
    if response.status >= 300:
        raise StoreError(f"{method} {path} at {node.name}: {response.status} {content[:200]!r}")
    return content


def post_json(
    node: NodeProcess,
    path: str,
    document: object,
    headers: Mapping[str, str] | None = None,
    timeout_s: float = REQUEST_TIMEOUT_S,
) -> Any:
    headers = {"Content-Type": "application/json", **(headers or {})}
    return json.loads(request(node, "POST", path, json.dumps(document), headers, timeout_s))
