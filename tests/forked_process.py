"""Starts ``python -m kvgossip`` of any release from a fork server, because imports take most of a start.

The test process adopts the fork, so it is signaled, measured and waited for like any other child. It has a
session of its own and the default signal handlers, and ``preexec_fn`` is not called. A test of the start
itself, of its imports or of the interpreter's streams needs a plain ``subprocess.Popen``.

The fork emulates the command prefixes ``ip netns exec NAME``, ``with_host_name(NAME)`` and
``env PYTHONPATH=...``, in that order. A command with any other prefix, such as ``strace``, is executed.

Whether it is forked or executed, a node gets the timers of the test's process (``timers.py``).
"""

import atexit
import ctypes
import json
import os
import pickle
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from inspect import signature
from pathlib import Path
from threading import Lock
from types import SimpleNamespace
from unittest.mock import patch

from tests.timers import read_timers
from tests.waiting import DEADLINE_S

PROGRAM = (sys.executable, "-m", "kvgossip")
_SERVER = Path(__file__).with_name("fork_server.py")
_SET_HOST_NAME = (
    "import os, socket, sys; socket.sethostname(sys.argv[1]); os.execvp(sys.argv[2], sys.argv[2:])"
)
_HOST_NAME_PREFIX = ["unshare", "--uts", sys.executable, "-S", "-c", _SET_HOST_NAME]
_PR_SET_CHILD_SUBREAPER = 36
_lock = Lock()


def with_host_name(name: str) -> list[str]:
    """Return a command prefix that gives the command its own host name."""
    return [*_HOST_NAME_PREFIX, name]


def split_prefixes(command: Sequence[str]) -> tuple[str, str, list[str]]:
    """Return the network namespace, the host name and the rest of a command. Absent names are empty."""
    namespace, host_name, rest = "", "", [os.fspath(word) for word in command]
    if rest[:3] == ["ip", "netns", "exec"]:
        namespace, *rest = rest[3:]
    if rest[: len(_HOST_NAME_PREFIX)] == _HOST_NAME_PREFIX:
        host_name, *rest = rest[len(_HOST_NAME_PREFIX) :]
    return namespace, host_name, rest


class PatientProcess(subprocess.Popen):
    """A ``Popen`` that gives ``python -m kvgossip serve`` the timers of this process, under any prefix."""

    def _execute_child(self, command: Sequence[str], *arguments: object) -> None:
        words = [os.fspath(word) for word in command]
        for start in range(len(words)):
            if timers := _timers_for(words[start:]):
                words[start:start] = [words[start], "-P", str(_SERVER), json.dumps(timers)]
                break
        super()._execute_child(words, *arguments)


class ForkedProcess(PatientProcess):
    """A ``PatientProcess`` that forks ``python -m kvgossip``, and executes any other command.

    ``constants`` replaces module constants, by dotted name, and takes precedence over the timers. With
    ``waits_for_tracer``, the command starts only after a tracer has attached to the process.
    """

    def __init__(
        self,
        *arguments: object,
        constants: Mapping[str, object] | None = None,
        waits_for_tracer: bool = False,
        **options: object,
    ) -> None:
        pickled = {name: pickle.dumps(value).hex() for name, value in (constants or {}).items()}
        self._setup = {"constants": pickled, "waits_for_tracer": waits_for_tracer}
        super().__init__(*arguments, **options)

    def _execute_child(self, *arguments: object) -> None:
        call = SimpleNamespace(**signature(subprocess.Popen._execute_child).bind(self, *arguments).arguments)
        namespace, host_name, command = split_prefixes(call.args)
        environment = dict(os.environ if call.env is None else call.env)
        if command[0] == "env" and command[1].startswith("PYTHONPATH="):
            environment["PYTHONPATH"], command = command[1].removeprefix("PYTHONPATH="), command[2:]
        if sys.platform != "linux" or not _starts_with_program(command):
            assert not any(self._setup.values()), "only a fork can replace constants or wait for a tracer"
            super()._execute_child(*arguments)
            return
        ends = (call.p2cread, call.c2pwrite, call.errwrite)
        streams = [number if end == -1 else end for number, end in enumerate(ends)]
        setup = {
            **self._setup,
            "timers": _timers_for(command),
            "namespace": namespace,
            "host_name": host_name,
        }
        self.pid = _fork(command, os.path.abspath(call.cwd or "."), environment, streams, setup)
        self._child_created = True
        self._close_pipe_fds(
            call.p2cread, call.p2cwrite, call.c2pread, call.c2pwrite, call.errread, call.errwrite
        )


@contextmanager
def starting_nodes_as(process_type: Callable[..., PatientProcess]) -> Iterator[None]:
    """Make every ``NodeProcess`` start a process of this type."""
    module = SimpleNamespace(**{**vars(subprocess), "Popen": process_type})
    with patch("kvgossip.lab.local_cluster.subprocess", module):
        yield


def _starts_with_program(command: Sequence[str], *arguments: str) -> bool:
    """Only a release has an interpreter of its own, and it always runs with ``-P``."""
    beginnings = ([*PROGRAM, *arguments], [command[0], "-P", "-m", "kvgossip", *arguments])
    return any(list(command[: len(words)]) == words for words in beginnings)


def _timers_for(command: Sequence[str]) -> dict[str, float]:
    """Return the timers of this process if the command starts a node, and otherwise none."""
    return read_timers() if _starts_with_program(command, "serve") else {}


def _fork(
    command: list[str], cwd: str, environment: dict[str, str], streams: list[int], setup: dict[str, object]
) -> int:
    request = json.dumps(
        {"command": command, "cwd": cwd, "environment": environment, "setup": setup}
    ).encode()
    settings = {name: text for name, text in environment.items() if name.startswith("PYTHON")}
    if Path(cwd, "kvgossip", "__main__.py").exists():
        settings.setdefault("PYTHONPATH", cwd)  # where ``python -m`` looks first
    with _lock, _adopting_orphans():
        control = _connect(command[0], frozenset(settings.items()))
        socket.send_fds(control, [request], streams)
        response = control.recv(32)
    assert response, "the fork server has exited"
    return int(response)


@cache
def _connect(interpreter: str, interpreter_settings: frozenset[tuple[str, str]]) -> socket.socket:
    """Start the server for these ``PYTHON*`` variables, which an interpreter reads only when it starts."""
    control, server_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    inherited = {name: text for name, text in os.environ.items() if not name.startswith("PYTHON")}
    with server_end:
        server = subprocess.Popen(
            [interpreter, "-P", _SERVER],
            stdin=server_end,
            stdout=subprocess.DEVNULL,
            env=inherited | dict(interpreter_settings),
            start_new_session=True,
        )
    atexit.register(server.wait)
    atexit.register(server.kill)
    control.settimeout(DEADLINE_S)
    return control


@contextmanager
def _adopting_orphans() -> Iterator[None]:
    """Become the parent of descendants whose parent exits in the meantime (prctl(2))."""
    prctl = ctypes.CDLL(None).prctl
    assert prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)) == 0
    try:
        yield
    finally:
        prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))
