"""The node's handle on the child process in which Lua runs.

Lua cannot be interrupted inside a C function such as ``string.find``, but a process can be killed at any
time, and the node survives its crash. The process starts with the first script, and again after it has ended.

The node sends RESP values. The child sends *messages*: a line with a kind and the length of each field,
followed by the fields. For ``return redis.call('get', 'a')``, they exchange::

    node:   ["run", SHA, 2, 0]          the client's RESP version and the number of keys; then KEYS and ARGV
    child:  call 1 3 1\\n2geta           the script's RESP version, and the command
    node:   "x"
    child:  result 7\\n$1\\r\\nx\\r\\n       the encoded reply for the client

``send`` and ``receive`` block for at most ``POLL_MS`` between two yields. A short script therefore finishes
without a round through the event loop, and a long one does not stall it.
"""

import os
import select
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from itertools import accumulate, pairwise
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

    @contextmanager
    def reserved(self) -> Iterator[None]:
        """Hold the interpreter for one request. If that is cut short, the process is ended."""
        assert not self.is_busy
        self.is_busy, self._is_kill_requested = True, False
        try:
            yield
        except BaseException:
            self.close()
            raise
        finally:
            self.is_busy = False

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
        while unsent:
            pipe = yield from self._wait_for_pipe(select.POLLOUT)
            try:
                sent_bytes = os.write(pipe, unsent)
            except BrokenPipeError:
                return  # ``receive`` reports why the process has ended
            unsent = unsent[sent_bytes:]

    def receive(self) -> Steps[tuple[bytes, list[bytes]]]:
        received = self._received
        while (line_end := received.find(b"\n")) < 0:
            yield from self._read()
        kind, *lengths = bytes(received[:line_end]).split()
        offsets = list(accumulate(map(int, lengths), initial=line_end + 1))
        while len(received) < offsets[-1]:
            yield from self._read()
        fields = [bytes(received[start:end]) for start, end in pairwise(offsets)]
        del received[: offsets[-1]]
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

    def _read(self) -> Steps[None]:
        if len(self._received) > COMMAND_BYTES_MAX:
            raise ScriptStoppedError(
                f"ERR a command of the script exceeds the limit of {COMMAND_BYTES_MAX >> 20} MiB; split it"
            )
        pipe = yield from self._wait_for_pipe(select.POLLIN)
        data = os.read(pipe, _READ_BYTES)
        if not data:
            raise ScriptStoppedError(_CRASHED)
        self._received += data

    def _wait_for_pipe(self, event: int) -> Steps[int]:
        """Wait until the child can be read (``POLLIN``) or written to, and return the file descriptor."""
        while True:
            yield
            self.check_may_continue()
            if self._process is None:
                raise ScriptStoppedError("LOADING the node is stopping")
            pipe = self._process.stdout if event == select.POLLIN else self._process.stdin
            assert pipe is not None
            poller = select.poll()
            poller.register(pipe, event)
            if poller.poll(POLL_MS):
                return pipe.fileno()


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
