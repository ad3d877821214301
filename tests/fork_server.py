"""A program that imports one version of kvgossip, and then forks a ``python -m kvgossip`` for each request.

Its stdin is a socket to ``forked_process.py``. A request is one JSON message with three file descriptors,
and the response is the process ID. It imports nothing from ``tests``, so that it can serve any release.

``fork_server.py TIMERS COMMAND...`` instead runs one such command in its own process, with the timers in the
JSON object ``TIMERS``. This starts the nodes that cannot be forked.
"""

import ctypes
import gc
import json
import os
import pickle
import runpy
import signal
import socket
import sys
import time
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import TextIO

REQUEST_BYTES_MAX = 1 << 20
PRELOADED = (
    *("kvgossip.cli.main", "kvgossip.cli.host.serve", "kvgossip.ports"),
    *("kvgossip.runtime.node", "kvgossip.api.server", "uvloop"),
    *("cryptography.x509", "cryptography.hazmat.backends.openssl.backend", "encodings.idna"),
    "cryptography.hazmat.primitives.serialization",
)
_CLONE_NEWNS, _CLONE_NEWUTS = 0x2_0000, 0x400_0000  # <sched.h>
_MS_BIND, _MS_REC, _MS_SLAVE = 0x1000, 0x4000, 0x8_0000  # <sys/mount.h>


def main() -> None:
    if len(sys.argv) == 1:
        _serve_requests()
        return
    timers, *command = sys.argv[1:]
    if command[1] != "-P":
        sys.path.insert(0, os.getcwd())  # as ``python -m`` does
    _set_timers(json.loads(timers))
    _run_program(command)


def _serve_requests() -> None:
    gc.disable()
    for name in PRELOADED:
        with suppress(ModuleNotFoundError):  # older releases lack some
            import_module(name)
    gc.freeze()  # a collection in a fork would copy every page
    gc.enable()
    with socket.socket(fileno=os.dup(0)) as control:
        while True:
            request, streams, _, _ = socket.recv_fds(control, REQUEST_BYTES_MAX, 3)
            if not request:
                return
            if _fork_orphan(control):
                break
            for stream in streams:
                os.close(stream)
    _run_command(streams, **json.loads(request))


def _fork_orphan(control: socket.socket) -> bool:
    """Fork a process for the client to adopt, and return True in that process."""
    reader, writer = os.pipe()
    if parent := os.fork():
        os.close(writer)
        os.waitpid(parent, 0)
        control.send(os.read(reader, 32))
    elif orphan := os.fork():
        os.write(writer, b"%d" % orphan)
        os._exit(0)
    else:
        os.close(writer)
    os.close(reader)
    return not parent


def _run_command(
    streams: list[int], *, command: list[str], cwd: str, environment: dict[str, str], setup: dict
) -> None:
    os.setsid()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # the tests may have inherited SIG_IGN
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    sys.stdin, sys.stdout, sys.stderr = map(_reopen, (sys.stdin, sys.stdout, sys.stderr))
    sys.__stdin__, sys.__stdout__, sys.__stderr__ = sys.stdin, sys.stdout, sys.stderr
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(environment)
    _set_up(**setup)
    # A node that restarts itself executes this command, and so keeps its timers.
    sys.orig_argv = [sys.executable, "-P", __file__, json.dumps(setup["timers"]), *command]
    _run_program(command)


def _run_program(command: list[str]) -> None:
    sys.argv = command[command.index("kvgossip") :]
    runpy.run_module("kvgossip", run_name="__main__", alter_sys=True)


def _set_up(
    *,
    namespace: str,
    host_name: str,
    timers: dict[str, float],
    constants: dict[str, str],
    waits_for_tracer: bool,
) -> None:
    if namespace:
        _enter_network(namespace)
    if host_name:
        _call_libc("unshare", _CLONE_NEWUTS)
        socket.sethostname(host_name)
    _set_timers(timers)
    for path, pickled in constants.items():
        module, _, name = path.rpartition(".")
        assert hasattr(import_module(module), name), f"{path} does not exist"
        setattr(import_module(module), name, pickle.loads(bytes.fromhex(pickled)))
    while waits_for_tracer and "TracerPid:\t0\n" in Path("/proc/self/status").read_text():
        time.sleep(0.01)


def _set_timers(timers: dict[str, float]) -> None:
    for path, value in timers.items():
        module, _, name = path.rpartition(".")
        with suppress(ModuleNotFoundError):  # older releases lack some
            setattr(import_module(module), name, value)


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


def _reopen(old: TextIO) -> TextIO:
    """Open a standard stream again, because Python remembers whether its file was seekable."""
    buffering = 1 if old.line_buffering else -1
    return open(old.fileno(), old.mode, buffering, old.encoding, old.errors, newline="\n", closefd=False)


if __name__ == "__main__":
    main()
