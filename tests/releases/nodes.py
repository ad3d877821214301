"""Nodes of several versions in one cluster: processes that end with the test, whatever happens."""

import subprocess
import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from kvgossip.cli.local_cluster import TUNING_PREFIX, NodeProcess, free_addresses
from tests.faults.calls import call, status, until

DEADLINE_S = 60.0
"""For everything that a test waits for. It is long, because a busy machine is slow."""
GC_INTERVAL_VARIABLE = f"{TUNING_PREFIX}FRONTIER_INTERVAL_MS"
"""The variable that says how soon deleted keys are forgotten."""
ERROR_COUNTERS = ("frames_refused", "entries_refused", "internal_errors")
"""Counters that stay 0 while versions understand each other."""
ERROR_EVENTS = ("frame-refused", "entry-refused", "internal-error", "member-record-garbled", "copy-found")
"""Events that no log may have."""


@dataclass(frozen=True, slots=True)
class Code:
    """One version of the program, by the folder that holds its package."""

    directory: Path

    def python(self, *arguments: str) -> list[str]:
        """A command that imports this version: ``-P`` keeps the working directory out of the search."""
        return ["env", f"PYTHONPATH={self.directory}", sys.executable, "-P", *arguments]

    def imported(self) -> Path:
        """The folder that an interpreter really imports the package from."""
        command = self.python("-c", "import kvgossip; print(kvgossip.__file__)")
        printed = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=True
        )
        return Path(printed.stdout.strip()).parents[1]


@dataclass(slots=True)
class MixedCluster:
    """Nodes that share a name and a secret. Leaving the context kills those that still run."""

    name: str
    directory: Path
    """Holds the data directories and the logs."""
    secret: Path
    nodes: list[NodeProcess] = field(default_factory=list)

    def add(
        self, name: str, code: Code, *, peer: str | None = None, flags: Sequence[str] = ()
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
        self.nodes.append(node)
        self.start(node, code, flags)
        return node

    def start(self, node: NodeProcess, code: Code, flags: Sequence[str] = ()) -> None:
        """Start a node, as ``code``. It does not serve yet."""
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
        """Stop a node in order, after ``check_untroubled``."""
        check_no_errors([node])
        assert node.stop() == 0, f"{node.name} did not stop in order; see {node.log}"

    def wait_converged(self) -> None:
        """Wait until all nodes serve, know each other's present start, and each says that all agree."""
        for node in self.nodes:
            node.wait_ready(DEADLINE_S)
        try:
            wait_until(lambda: know_each_other(self.nodes), "all nodes know each other")
            wait_until(lambda: all(reports_converged(node) for node in self.nodes), "all nodes agree")
        finally:  # what was refused explains why they do not
            check_no_errors(self.nodes)

    def __enter__(self) -> "MixedCluster":
        return self

    def __exit__(self, *_: object) -> None:
        started = [node.process for node in self.nodes if node.started is not None]
        for process in started:
            process.kill()
        for process in started:
            process.wait()


def wait_until(condition: Callable[[], object], description: str) -> None:
    """Wait until ``claim`` is true. Raises ``AssertionError`` if that takes too long."""
    until(condition, description, DEADLINE_S)


def wait_tombstones_collected(nodes: Sequence[NodeProcess]) -> None:
    """Wait until no node has a trace of a deleted key."""
    wait_until(
        lambda: not any(status(node)["retirement"]["waiting"] for node in nodes), "deleted keys are forgotten"
    )


def know_each_other(nodes: Sequence[NodeProcess]) -> bool:
    """True if each node shows exactly these nodes as alive, in their present starts."""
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
    return bool(call(node, "GET", "/v1/cluster/check").json()["converged"])


def check_no_errors(nodes: Iterable[NodeProcess]) -> None:
    """Assert that no node has refused anything that another one sent, or met a bug."""
    for node in nodes:
        counters = status(node)["counters"]
        nonzero = {name: counters[name] for name in ERROR_COUNTERS if counters.get(name)}
        assert not nonzero, f"{node.name}: {nonzero}"
        found = error_lines(node)
        assert not found, f"{node.name} complained: {found[:3]}"


def error_lines(node: NodeProcess) -> list[str]:
    """The lines of its log that have one of the ``COMPLAINTS``."""
    lines = node.log.read_text().splitlines()
    return [line for line in lines if any(f'"{event}"' in line for event in ERROR_EVENTS)]
