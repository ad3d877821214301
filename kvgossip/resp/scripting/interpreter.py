"""The node's handle on the child process in which Lua runs.

Lua cannot be interrupted inside a C function such as ``string.find``, but a process can be killed at any
time, and the node survives its crash. The process starts with the first script, and again after it has ended.

The node sends RESP values. The child sends *messages*: a line with a kind and the length of each field,
followed by the fields. For ``return redis.call('get', 'a')``, they exchange::

    node:   ["run", SHA, 2, 0]          the client's RESP version and the number of keys; then KEYS and ARGV
    child:  call 1 3 1\\n2geta           the script's RESP version, and the command
    node:   "x"
    child:  result 7\\n$1\\r\\nx\\r\\n       the encoded reply for the client

``send`` and ``receive`` yield after waiting for ``POLL_MS``, and their caller yields between messages. A
short script therefore finishes without a round through the event loop, and a long one does not stall it.
"""

import os
import select
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from math import inf
from pathlib import Path
from time import monotonic

from kvgossip.resp.parser import COMMAND_BYTES_MAX
from kvgossip.resp.replies import CommandError
from kvgossip.service.keyspace.keyspace import Steps

START_TIMEOUT_S = 20.0
MEMORY_BYTES_MAX = 64 << 20
POLL_MS = 2
_READ_BYTES = 64 << 10
_CRASHED = "ERR the Lua interpreter ended unexpectedly, for example on a pattern that is too complex"


class ScriptStoppedError(CommandError):
    """A script could not run to its end. Unlike an error of a command, the script cannot catch this."""


class Interpreter:
    """Serves one request at a time. Callers are atomic commands, which exclude each other."""

    def __init__(self) -> None:
        self.is_busy = False
        self._process: subprocess.Popen[bytes] | None = None
        self._received = bytearray()
        self._timeout_ms = 0
        self._deadline_s = 0.0
        self._is_kill_requested = False

    def reserve(self) -> None:
        """Hold the interpreter for one request, until ``release``."""
        assert not self.is_busy
        self.is_busy, self._is_kill_requested = True, False

    def release(self, *, is_finished: bool) -> None:
        """If the request was cut short, the process is ended."""
        self.is_busy = False
        if not is_finished:
            self.close()

    def start(self, timeout_ms: int) -> Steps[None]:
        """Start the process unless it is running, and then the clock of the time limit."""
        if self._process is None or self._process.poll() is not None:
            self.close()
            self._deadline_s = monotonic() + START_TIMEOUT_S
            self._process = _spawn()
            try:
                yield from self.receive()  # the message "ready"
            except ScriptStoppedError:
                if self._is_kill_requested:
                    raise
                raise _start_error(f"check that {_find_python()} can import lupa.lua51") from None
        self._deadline_s = monotonic() + timeout_ms / 1_000
        self._timeout_ms = timeout_ms

    @contextmanager
    def untimed(self) -> Iterator[None]:
        """Stop the clock of the time limit. SCRIPT KILL still works."""
        remaining_s, self._deadline_s = self._deadline_s - monotonic(), inf
        try:
            yield
        finally:
            self._deadline_s = monotonic() + remaining_s

    def send(self, data: bytes) -> Steps[None]:
        unsent = memoryview(data)
        while True:
            pipe, _ = self._pipes()
            try:
                unsent = unsent[os.write(pipe, unsent) :]
            except BlockingIOError:
                _wait_for_pipe(pipe, select.POLLOUT)
            except BrokenPipeError:
                return  # ``receive`` reports why the process has ended
            if not unsent:
                return
            yield

    def receive(self) -> Steps[tuple[bytes, list[bytes]]]:
        received = self._received
        while (end := received.find(b"\n") + 1) == 0:
            if not self._read():
                yield
        kind, *lengths = bytes(received[:end]).split()
        fields = []
        for length in lengths:
            start, end = end, end + int(length)
            while len(received) < end:
                yield
                self._read()
            fields.append(bytes(received[start:end]))
        del received[:end]
        return kind, fields

    def request_kill(self) -> None:
        self._is_kill_requested = True

    def check_may_continue(self) -> None:
        if self._is_kill_requested:
            raise ScriptStoppedError("ERR Script killed by user with SCRIPT KILL")
        if monotonic() > self._deadline_s:
            raise ScriptStoppedError(
                f"ERR the script exceeded its time limit of {self._timeout_ms} ms; do less in each call,"
                " or raise script_timeout_ms"
            )

    def close(self) -> None:
        if self._process is not None:
            with self._process:  # closes the pipes and reaps the process
                self._process.kill()
        self._process = None
        self._received.clear()

    def _read(self) -> bool:
        """Wait briefly for output of the child, and return False if there was none."""
        if len(self._received) > COMMAND_BYTES_MAX:
            raise ScriptStoppedError(
                f"ERR a command of the script exceeds the limit of {COMMAND_BYTES_MAX >> 20} MiB; split it"
            )
        _, pipe = self._pipes()
        if not _wait_for_pipe(pipe, select.POLLIN):
            return False
        data = os.read(pipe, _READ_BYTES)
        if not data:
            raise ScriptStoppedError(_CRASHED)
        self._received += data
        return True

    def _pipes(self) -> tuple[int, int]:
        """Return the file descriptors of the child's input and output, if the request may continue."""
        self.check_may_continue()
        if self._process is None:
            raise ScriptStoppedError("LOADING the node is stopping")
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        return self._process.stdin.fileno(), self._process.stdout.fileno()


def _wait_for_pipe(pipe: int, event: int) -> bool:
    poller = select.poll()
    poller.register(pipe, event)
    return bool(poller.poll(POLL_MS))


def _spawn() -> subprocess.Popen[bytes]:
    """Start the child without the node's environment and file descriptors, which give access to secrets."""
    lupa = find_spec("lupa")
    if lupa is None or lupa.origin is None:
        raise _start_error("install the Python package lupa")
    program = Path(__file__).with_name("child.py")
    lupa_directory = Path(lupa.origin).parent.parent
    library_path = os.environ.get("LD_LIBRARY_PATH")  # some builds of Python cannot start without it
    try:
        process = subprocess.Popen(
            [_find_python(), "-I", "-S", "-B", program, lupa_directory, str(MEMORY_BYTES_MAX)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            bufsize=0,
            cwd="/",
            env={"LD_LIBRARY_PATH": library_path} if library_path else {},
            start_new_session=True,  # Ctrl-C is for the node, which lets a running script finish
        )
    except OSError as error:
        raise _start_error(str(error)) from None
    assert process.stdin is not None
    os.set_blocking(process.stdin.fileno(), False)
    return process


def _find_python() -> Path:
    """Find the running version of Python. Under uWSGI, for example, ``sys.executable`` is the server."""
    name = f"python{sys.version_info.major}.{sys.version_info.minor}{sys.abiflags}"
    installed = Path(sys.base_exec_prefix, "bin", name)
    for path in (Path(sys.exec_prefix, "bin", name), installed, Path(sys.executable or "")):
        if path.name.lower().startswith("python") and path.is_file():
            return path
    raise _start_error(f"{installed} does not exist; set sys.executable to the path of {name}")


def _start_error(detail: str) -> ScriptStoppedError:
    return ScriptStoppedError(f"ERR the node cannot start its Lua interpreter: {detail}")
