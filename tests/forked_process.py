"""Starts ``python -m kvgossip`` of any release from a fork server, because imports take most of a start.

The test process adopts the fork, so it is signaled, measured and waited for like any other child. It has a
session of its own and the default signal handlers, and ``preexec_fn`` is not called. A test of the start
itself, of its imports or of the interpreter's streams needs a plain ``subprocess.Popen``.
"""

import atexit
import ctypes
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from inspect import signature
from pathlib import Path
from threading import Lock
from types import SimpleNamespace
from unittest.mock import patch

from tests.waiting import DEADLINE_S

_PROGRAMS = ([sys.executable, "-m", "kvgossip"], [sys.executable, "-P", "-m", "kvgossip"])
_SERVER = Path(__file__).with_name("fork_server.py")
_PR_SET_CHILD_SUBREAPER = 36
_lock = Lock()


class ForkedProcess(subprocess.Popen):
    """A ``Popen`` that forks ``[env PYTHONPATH=...] python -m kvgossip``, and executes any other command."""

    def _execute_child(self, *arguments: object) -> None:
        call = SimpleNamespace(**signature(super()._execute_child).bind(*arguments).arguments)
        command = [os.fspath(word) for word in call.args]
        environment = dict(os.environ if call.env is None else call.env)
        if command[0] == "env" and command[1].startswith("PYTHONPATH="):
            environment["PYTHONPATH"], command = command[1].removeprefix("PYTHONPATH="), command[2:]
        if sys.platform != "linux" or not any(command[: len(words)] == words for words in _PROGRAMS):
            super()._execute_child(*arguments)
            return
        ends = (call.p2cread, call.c2pwrite, call.errwrite)
        streams = [number if end == -1 else end for number, end in enumerate(ends)]
        self.pid = _fork(command, os.path.abspath(call.cwd or "."), environment, streams)
        self._child_created = True
        self._close_pipe_fds(
            call.p2cread, call.p2cwrite, call.c2pread, call.c2pwrite, call.errread, call.errwrite
        )


@contextmanager
def forked_nodes() -> Iterator[None]:
    """Make every ``NodeProcess`` a ``ForkedProcess``."""
    module = SimpleNamespace(**{**vars(subprocess), "Popen": ForkedProcess})
    with patch("kvgossip.cli.local_cluster.subprocess", module):
        yield


def _fork(command: list[str], cwd: str, environment: dict[str, str], streams: list[int]) -> int:
    request = json.dumps({"command": command, "cwd": cwd, "environment": environment}).encode()
    settings = {name: text for name, text in environment.items() if name.startswith("PYTHON")}
    settings.setdefault("PYTHONPATH", cwd)  # where ``python -m`` looks first
    with _lock, _adopting_orphans():
        control = _connect(frozenset(settings.items()))
        socket.send_fds(control, [request], streams)
        response = control.recv(32)
    assert response, "the fork server has exited"
    return int(response)


@cache
def _connect(interpreter_settings: frozenset[tuple[str, str]]) -> socket.socket:
    """Start the server for these ``PYTHON*`` variables, which an interpreter reads only when it starts."""
    control, server_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    inherited = {name: text for name, text in os.environ.items() if not name.startswith("PYTHON")}
    with server_end:
        server = subprocess.Popen(
            [sys.executable, "-P", _SERVER],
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
