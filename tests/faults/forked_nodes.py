"""Starts nodes from a fork server, because imports take most of the CPU time of a node's start.

A forked node is a process of its own, which tests signal, trace and measure like any other. A node whose
command has a prefix, such as ``strace`` or ``ip netns exec``, is started with that command as usual.
"""

import ctypes
import multiprocessing
import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, fields
from importlib import import_module
from pathlib import Path
from typing import cast

from kvgossip.__main__ import run
from kvgossip.cli.local_cluster import NodeProcess, _environment

PROGRAM = (sys.executable, "-m", "kvgossip")
_PRELOADED = (
    *("kvgossip.cli.main", "kvgossip.cli.host.serve", "kvgossip.ports"),
    *("kvgossip.api.server", "kvgossip.runtime.node"),
)


@dataclass
class ForkedNode(NodeProcess):
    constants: dict[str, object] = field(default_factory=dict)
    """Replacements for module constants, by dotted name, for timeouts that have no setting."""
    namespace: str = ""
    """The network namespace to enter. Unlike ``ip netns exec``, that leaves ``/etc`` and ``/sys`` alone."""

    @classmethod
    def like(cls, node: NodeProcess) -> "ForkedNode":
        return cls(**{each.name: getattr(node, each.name) for each in fields(node)})

    def start(self) -> None:
        if tuple(self.command[: len(PROGRAM)]) != PROGRAM:
            assert not self.constants, "only a forked node can have other constants"
            super().start()
            return
        self.log.touch()
        self.started = cast(subprocess.Popen[bytes], _Fork(self))


class _Fork:
    """The part of ``Popen`` that the tests use."""

    def __init__(self, node: ForkedNode) -> None:
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload([__name__, *_PRELOADED])
        self._command = node.command
        self._process = context.Process(
            target=_run,
            args=(node.command, node.log, _environment(node.tuning), node.constants, node.namespace),
        )
        self._process.start()
        assert self._process.pid is not None
        self.pid = self._process.pid

    def poll(self) -> int | None:
        return self._process.exitcode

    def wait(self, timeout: float | None = None) -> int:
        self._process.join(timeout)
        if (code := self.poll()) is None:
            raise subprocess.TimeoutExpired(self._command, timeout or 0.0)
        return code

    def send_signal(self, signum: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):  # the fork server has yet to report its exit
                os.kill(self.pid, signum)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _run(
    command: list[str],
    log: Path,
    environment: Mapping[str, str],
    constants: Mapping[str, object],
    namespace: str,
) -> None:
    os.setsid()
    if namespace:
        with Path("/run/netns", namespace).open() as handle:
            assert ctypes.CDLL(None).setns(handle.fileno(), 0) == 0, f"cannot enter {namespace}"
    with log.open("ab") as output:
        os.dup2(output.fileno(), 1)
        os.dup2(output.fileno(), 2)
    os.environ.clear()
    os.environ.update(environment)
    for path, value in constants.items():
        module, _, name = path.rpartition(".")
        assert hasattr(import_module(module), name), f"{path} does not exist"
        setattr(import_module(module), name, value)
    sys.orig_argv, sys.argv = command, command[len(PROGRAM) - 1 :]
    sys.exit(run())
