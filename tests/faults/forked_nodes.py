"""Nodes and commands that start as a ``ForkedProcess``, and write their output to files."""

import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from tests.forked_process import ForkedProcess, split_prefixes, starting_nodes_as
from tests.waiting import DEADLINE_S


@dataclass
class ForkedNode(NodeProcess):
    constants: dict[str, object] = field(default_factory=dict)
    """Replacements for module constants, by dotted name, for timeouts that have no setting."""
    waits_for_tracer: bool = False
    """If set, the process starts the node only after a tracer has attached to it."""

    @classmethod
    def like(cls, node: NodeProcess) -> ForkedNode:
        return cls(**{each.name: getattr(node, each.name) for each in fields(node)})

    @property
    def namespace(self) -> str:
        """The name of the node's network namespace, if it has one."""
        return split_prefixes(self.command)[0]

    def start(self) -> None:
        fork = partial(ForkedProcess, constants=self.constants, waits_for_tracer=self.waits_for_tracer)
        with starting_nodes_as(fork):
            super().start()


class ForkedCluster(LocalCluster):
    """A ``LocalCluster`` of ``ForkedNode``s."""

    def __init__(self, count: int, **options: Any) -> None:
        super().__init__(count, **options)
        self.nodes = [ForkedNode.like(node) for node in self.nodes]


def start_and_wait(target: NodeProcess | LocalCluster) -> None:
    """Start a node or a cluster, and wait until it serves requests."""
    target.start()
    target.wait_ready(DEADLINE_S)


@dataclass(frozen=True)
class Launch:
    """A command that runs in a session of its own, and appends its output to ``log``."""

    command: Sequence[str]
    log: Path
    environment: Mapping[str, str]
    cwd: Path | None = None
    constants: Mapping[str, object] = field(default_factory=dict)
    error_log: Path | None = None
    """A separate file for stderr."""

    def start(self) -> subprocess.Popen[bytes]:
        with self.log.open("ab") as output, (self.error_log or self.log).open("ab") as errors:
            return ForkedProcess(
                self.command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
                cwd=self.cwd,
                env=self.environment,
                start_new_session=True,
                constants=self.constants,
            )


def run_command(
    command: Sequence[str], environment: Mapping[str, str], cwd: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a command to completion, and capture its output."""
    with TemporaryDirectory() as directory:
        output, errors = Path(directory, "stdout"), Path(directory, "stderr")
        process = Launch(command, output, environment, cwd, error_log=errors).start()
        try:
            code = process.wait(DEADLINE_S)
        finally:
            process.kill()
            process.wait()
        return subprocess.CompletedProcess(command, code, output.read_text(), errors.read_text())
