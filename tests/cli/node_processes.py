"""Runs ``kvgossip serve`` with the flags that a test chooses. ``LocalCluster`` chooses them itself."""

import json
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from subprocess import CompletedProcess, Popen
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from kvgossip.lab.local_cluster import free_addresses
from tests.cli.in_process import run_in_process
from tests.cli.processes import command, read_until, signal_and_wait
from tests.waiting import DEADLINE_S, until

ANY = "127.0.0.1:0"
EPHEMERAL_PORTS = ("--listen", ANY, "--peer-listen", ANY)


def api_url(ready_line: str) -> str:
    return ready_line.partition("API ")[2].partition(",")[0]


def ready_url(process: Popen[str]) -> str:
    """Wait until the node is ready, and return the URL of its API."""
    return api_url(read_until(process, "is ready"))


def stop(process: Popen[str]) -> None:
    assert signal_and_wait(process, signal.SIGTERM) == 0


@dataclass
class NodeSpec:
    """The name, addresses and data directory of a local node."""

    name: str
    api: str
    peer: str
    data_dir: Path

    @property
    def flags(self) -> tuple[object, ...]:
        return (
            *("serve", "--node", self.name, "--listen", self.api, "--peer-listen", self.peer),
            *("--data-dir", self.data_dir),
        )

    def run(self, *argv: object, **env: str) -> CompletedProcess[str]:
        """Run a command against this node."""
        return run_in_process(*argv, env={"KVGOSSIP_URL": f"http://{self.api}", **env})

    def invite(self, *flags: object) -> str:
        """The text of a new invitation."""
        result = self.run("invite", *flags)
        assert result.returncode == 0, result.stderr
        return result.stdout.split()[-1]


Start = Callable[..., Popen[str]]


@pytest.fixture
def three_node_specs(tmp_path: Path) -> list[NodeSpec]:
    addresses = free_addresses(6)
    return [NodeSpec(f"n{i + 1}", addresses[i], addresses[i + 3], tmp_path / f"n{i + 1}") for i in range(3)]


@pytest.fixture
def node_starter() -> Iterator[Start]:
    """Start a node, and wait until it is ready. It ends with the test."""
    with ExitStack() as cleanup:

        def start(node: NodeSpec, *flags: object) -> Popen[str]:
            process = cleanup.enter_context(command(*node.flags, *flags))
            read_until(process, "is ready")
            return process

        yield start


class NodeProcesses:
    """Processes on loopback by the name of their node."""

    def __init__(self, running: ExitStack, directory: Path) -> None:
        self._running = running
        self._root = directory
        self._processes: dict[str, Popen[str]] = {}

    def start(self, name: str, address: str, *flags: object, seeds: str = "") -> str:
        """Start a node in the data directory of the same name, and return its URL."""
        node = NodeSpec(name, ANY, address, self.directory(name))
        seed_flags = ("--seeds", seeds) if seeds else ()
        process = self._running.enter_context(command(*node.flags, *seed_flags, *flags))
        self._processes[name] = process
        return api_url(read_until(process, "API "))

    def stop(self, name: str) -> None:
        stop(self._processes.pop(name))

    def kill(self, name: str) -> None:
        process = self._processes.pop(name)
        process.kill()
        process.wait()

    def directory(self, name: str) -> Path:
        return self._root / name


@pytest.fixture
def node_processes(tmp_path: Path) -> Iterator[NodeProcesses]:
    with ExitStack() as running:
        yield NodeProcesses(running, tmp_path)


def get_json(url: str, path: str) -> dict[str, object]:
    with urlopen(url + path, timeout=DEADLINE_S) as response:
        found: dict[str, object] = json.load(response)
        return found


def put(url: str, name: str) -> str:
    urlopen(Request(f"{url}/v1/kv/{name}", b"x", method="PUT"), timeout=DEADLINE_S).close()
    return name


def members_at(url: str) -> list[dict[str, object]]:
    return get_json(url, "/v1/cluster/members")["members"]


def wait_for_state(url: str, name: str, state: str) -> None:
    until(
        lambda: (name, state) in [(each["name"], each["state"]) for each in members_at(url)],
        f"{name} is {state}",
    )


def keys(url: str) -> set[str] | None:
    """Return the node's keys, or None while it is not ready."""
    try:
        return set(get_json(url, "/v1/kv?keys&limit=1000")["keys"]) if is_ready(url) else None
    except HTTPError as error:
        if error.code != 503:
            raise
        return None  # it has just met a cluster with data, and is copying that


def is_ready(url: str) -> bool:
    return bool(get_json(url, "/v1/status")["is_ready"])


def cluster_id(url: str) -> object:
    return get_json(url, "/v1/status")["cluster_id"]
