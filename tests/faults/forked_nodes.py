"""Starts nodes and commands from a fork server, because imports take most of the CPU time of their start.

A forked node is a process of its own, which tests signal, trace and measure like any other. It emulates the
command prefixes ``ip netns exec NAME`` and ``with_host_name(NAME)``, in that order. A command with any other
prefix, such as ``strace``, is started as usual.
"""

import ctypes
import multiprocessing
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, fields
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import cast

from kvgossip.__main__ import run
from kvgossip.cli.local_cluster import NodeProcess, _environment
from tests.waiting import DEADLINE_S, until

PROGRAM = (sys.executable, "-m", "kvgossip")
_PRELOADED = (
    *("kvgossip.cli.main", "kvgossip.cli.host.serve", "kvgossip.ports"),
    *("kvgossip.api.server", "kvgossip.runtime.node"),
    *("uvloop", "cryptography.x509", "cryptography.hazmat.backends.openssl.backend"),
    "cryptography.hazmat.primitives.serialization",
)
_SET_HOST_NAME = (
    "import os, socket, sys; socket.sethostname(sys.argv[1]); os.execvp(sys.argv[2], sys.argv[2:])"
)
_HOST_NAME_PREFIX = ("unshare", "--uts", sys.executable, "-S", "-c", _SET_HOST_NAME)
_CLONE_NEWNS, _CLONE_NEWUTS = 0x2_0000, 0x400_0000  # <sched.h>
_MS_BIND, _MS_REC, _MS_SLAVE = 0x1000, 0x4000, 0x8_0000  # <sys/mount.h>


def with_host_name(name: str) -> list[str]:
    """Return a command prefix that gives the command its own host name."""
    return [*_HOST_NAME_PREFIX, name]


@dataclass
class ForkedNode(NodeProcess):
    constants: dict[str, object] = field(default_factory=dict)
    """Replacements for module constants, by dotted name, for timeouts that have no setting."""
    waits_for_tracer: bool = False
    """If set, the process starts the node only after a tracer has attached to it."""

    @classmethod
    def like(cls, node: NodeProcess) -> "ForkedNode":
        return cls(**{each.name: getattr(node, each.name) for each in fields(node)})

    @property
    def namespace(self) -> str:
        """The name of the node's network namespace, if it has one."""
        return _split_prefixes(self.command)[0]

    def start(self) -> None:
        environment = _environment(self.tuning)
        self.started = Launch(
            self.command,
            self.log,
            environment,
            constants=self.constants,
            waits_for_tracer=self.waits_for_tracer,
        ).start()


@dataclass(frozen=True)
class Launch:
    """A command that runs in a session of its own, and appends its output to ``log``."""

    command: Sequence[str]
    log: Path
    environment: Mapping[str, str]
    cwd: Path | None = None
    constants: Mapping[str, object] = field(default_factory=dict)
    waits_for_tracer: bool = False
    error_log: Path | None = None
    """A separate file for stderr."""

    def start(self) -> subprocess.Popen[bytes]:
        with self.log.open("ab") as output, (self.error_log or self.log).open("ab") as errors:
            if _split_prefixes(self.command)[2][: len(PROGRAM)] == PROGRAM:
                return cast(subprocess.Popen[bytes], _Fork(self))
            assert not self.constants, "only a forked node can have other constants"
            assert not self.waits_for_tracer, "only a forked node can wait for a tracer"
            return subprocess.Popen(
                self.command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
                cwd=self.cwd,
                env=self.environment,
                start_new_session=True,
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


class _Fork:
    """The part of ``Popen`` that the tests use."""

    def __init__(self, launch: Launch) -> None:
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload([__name__, *_PRELOADED])
        self._command = launch.command
        self._process = context.Process(target=_run, args=(launch,))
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


def _split_prefixes(command: Sequence[str]) -> tuple[str, str, tuple[str, ...]]:
    """Return the network namespace, the host name and the rest of a command. Absent names are empty."""
    namespace, host_name, rest = "", "", list(command)
    if rest[:3] == ["ip", "netns", "exec"]:
        namespace, *rest = rest[3:]
    if tuple(rest[: len(_HOST_NAME_PREFIX)]) == _HOST_NAME_PREFIX:
        host_name, *rest = rest[len(_HOST_NAME_PREFIX) :]
    return namespace, host_name, tuple(rest)


def _run(launch: Launch) -> None:
    os.setsid()
    with launch.log.open("ab") as output, (launch.error_log or launch.log).open("ab") as errors:
        os.dup2(output.fileno(), 1)
        os.dup2(errors.fileno(), 2)
    namespace, host_name, command = _split_prefixes(launch.command)
    if namespace:
        _enter_network(namespace)
    if host_name:
        _call_libc("unshare", _CLONE_NEWUTS)
        socket.sethostname(host_name)
    if launch.cwd is not None:
        os.chdir(launch.cwd)
    os.environ.clear()
    os.environ.update(launch.environment)
    for path, value in launch.constants.items():
        module, _, name = path.rpartition(".")
        assert hasattr(import_module(module), name), f"{path} does not exist"
        setattr(import_module(module), name, value)
    if launch.waits_for_tracer:
        until(lambda: "TracerPid:\t0\n" not in Path("/proc/self/status").read_text(), "a tracer attaches")
    sys.orig_argv, sys.argv = list(command), list(command[len(PROGRAM) - 1 :])
    sys.exit(run())


def _enter_network(namespace: str) -> None:
    """Enter a network namespace and use its files in ``/etc``, like ip-netns(8). ``/sys`` stays as it is."""
    with Path("/run/netns", namespace).open() as handle:
        _call_libc("setns", handle.fileno(), 0)
    if files := list(Path("/etc/netns", namespace).glob("*")):
        _call_libc("unshare", _CLONE_NEWNS)
        _call_libc("mount", b"none", b"/", None, ctypes.c_ulong(_MS_REC | _MS_SLAVE), None)
        for file in files:
            _call_libc(
                "mount", bytes(file), bytes(Path("/etc", file.name)), None, ctypes.c_ulong(_MS_BIND), None
            )


def _call_libc(name: str, *arguments: object) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments) != 0:
        raise OSError(ctypes.get_errno(), f"{name}{arguments} failed")
