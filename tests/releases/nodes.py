"""Mixed-version clusters of node processes, which are always killed at the end of a test."""

import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from kvgossip.lab.local_cluster import TUNING_PREFIX, NodeProcess, free_addresses
from tests.convergence import Convergence, differing_at
from tests.faults.calls import call, status
from tests.faults.forked_nodes import ForkedNode
from tests.waiting import DEADLINE_S, until

GC_INTERVAL_VARIABLE = f"{TUNING_PREFIX}FRONTIER_INTERVAL_MS"
"""The environment variable that sets the interval of tombstone GC."""
ERROR_COUNTERS = ("frames_refused", "entries_refused", "internal_errors")
"""Counters that stay at 0 as long as the versions are compatible."""
ERROR_EVENTS = ("frame-refused", "entry-refused", "internal-error", "member-record-garbled", "copy-found")
"""Events that must not appear in any log."""


@dataclass(frozen=True, slots=True)
class Code:
    """One version of the program, identified by the directory that contains its package."""

    directory: Path
    find_interpreter: Callable[[], str] = lambda: sys.executable

    def python(self, *arguments: str) -> list[str]:
        """A command that imports this version: ``-P`` keeps the working directory out of the search."""
        return ["env", f"PYTHONPATH={self.directory}", self.find_interpreter(), "-P", *arguments]

    def run(self, *arguments: str | Path) -> str:
        """Run Python with this version, assert that it succeeds, and return its output."""
        command = self.python(*map(str, arguments))
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def imported(self) -> Path:
        """The folder that an interpreter really imports the package from."""
        return Path(self.run("-c", "import kvgossip; print(kvgossip.__file__)").strip()).parents[1]


@dataclass(slots=True)
class MixedCluster:
    """Nodes that share a name and a secret. Leaving the context kills those that still run."""

    name: str
    directory: Path
    """Holds the data directories and the logs."""
    secret: Path
    nodes: list[NodeProcess] = field(default_factory=list)

    def add(
        self,
        name: str,
        code: Code,
        *,
        peer: str | None = None,
        flags: Sequence[str] = (),
        constants: Mapping[str, object] | None = None,
    ) -> NodeProcess:
        """Start a node that joins through those before it. Its data directory may exist already."""
        api, own_peer = free_addresses(2)
        node = NodeProcess(
            name=name,
            api=api,
            peer=peer or own_peer,
            data_dir=self.directory / name,
            log=self.directory / f"{name}.log",
            command=[],
        )
        if constants:
            node = ForkedNode.like(node)
            node.constants.update(constants)
        self.nodes.append(node)
        self.start(node, code, flags)
        return node

    def start(self, node: NodeProcess, code: Code, flags: Sequence[str] = ()) -> None:
        """Start a node with the version ``code``, without waiting until it is ready."""
        seeds = ",".join(other.peer for other in self.nodes if other is not node)
        node.command = [
            *code.python("-m", "kvgossip", "serve"),
            *("--node", node.name, "--cluster", self.name, "--secret-file", str(self.secret)),
            *("--listen", node.api, "--peer-listen", node.peer, "--data-dir", str(node.data_dir)),
            *(("--seeds", seeds) if seeds else ()),
            *flags,
        ]
        node.start()

    def stop(self, node: NodeProcess) -> None:
        """Check a node for errors, and stop it gracefully."""
        check_no_errors([node])
        stop(node)

    def restart_all(self, code: Code, flags: Callable[[], Sequence[str]] = tuple) -> None:
        """Stop all nodes, start them with the version ``code``, and wait until they have converged."""
        for node in self.nodes:
            if node.process.poll() is None:
                self.stop(node)
        for node in self.nodes:
            self.start(node, code, flags())
        self.wait_converged()

    def wait_converged(self) -> None:
        """Wait until all nodes are ready, know each other's current generation, and report convergence."""
        for node in self.nodes:
            node.wait_ready(DEADLINE_S)
        try:
            until(lambda: know_each_other(self.nodes), "all nodes know each other")
            explain = partial(differing_at, [node.api for node in self.nodes])
            until(lambda: Convergence(all(map(reports_converged, self.nodes)), explain), "all nodes agree")
        finally:  # a rejected message would explain a timeout
            check_no_errors(self.nodes)

    def __enter__(self) -> MixedCluster:
        return self

    def __exit__(self, *_: object) -> None:
        started = [node.process for node in self.nodes if node.started is not None]
        for process in started:
            process.kill()
        for process in started:
            process.wait()


def stop(node: NodeProcess) -> None:
    """Stop a node gracefully, however long that takes."""
    node.process.terminate()
    assert node.process.wait(DEADLINE_S) == 0, f"{node.name} did not stop in order; see {node.log}"


def wait_tombstones_collected(nodes: Sequence[NodeProcess]) -> None:
    until(
        lambda: not any(status(node)["retirement"]["waiting"] for node in nodes), "deleted keys are forgotten"
    )


def know_each_other(nodes: Sequence[NodeProcess]) -> bool:
    """Return True if every node sees exactly these nodes as alive, in their current generations."""
    views = [alive(node) for node in nodes]
    starts = {node.name: view[node.name] for node, view in zip(nodes, views, strict=True)}
    return all(view == starts for view in views)


def alive(node: NodeProcess) -> dict[str, tuple[str, int]]:
    """Replica id and generation of each member that a node sees alive, itself among them, by name."""
    members = call(node, "GET", "/v1/cluster/members").json()["members"]
    return {
        member["name"]: (member["replica"], member["generation"])
        for member in members
        if member["state"] == "alive"
    }


def reports_converged(node: NodeProcess) -> bool:
    """Require equal roots, which is all that releases up to 0.12.0 accept."""
    report = call(node, "GET", "/v1/cluster/check").json()
    return bool(report["converged"] and report.get("roots_equal", True))


def check_no_errors(nodes: Iterable[NodeProcess]) -> None:
    """Assert that no node has rejected a peer's message or hit an internal error."""
    for node in nodes:
        counters = status(node)["counters"]
        nonzero = {name: counters[name] for name in ERROR_COUNTERS if counters.get(name)}
        assert not nonzero, f"{node.name}: {nonzero}"
        found = error_lines(node)
        assert not found, f"{node.name} complained: {found[:3]}"


def error_lines(node: NodeProcess) -> list[str]:
    """Return the node's log lines that contain one of the ``ERROR_EVENTS``."""
    lines = node.log.read_text().splitlines()
    return [line for line in lines if any(f'"{event}"' in line for event in ERROR_EVENTS)]
