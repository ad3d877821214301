"""A program that imports one version of kvgossip, and then forks a ``python -m kvgossip`` for each request.

Its stdin is a socket to ``forked_process.py``. A request is one JSON message with three file descriptors,
and the response is the process ID. It imports nothing from ``tests``, so that it can serve any release.
"""

import gc
import json
import os
import runpy
import signal
import socket
import sys
from contextlib import suppress
from importlib import import_module
from typing import TextIO

REQUEST_BYTES_MAX = 1 << 20
PRELOADED = (
    *("kvgossip.cli.main", "kvgossip.cli.host.serve", "kvgossip.cli.host.shutdown", "kvgossip.ports"),
    *("kvgossip.runtime.node", "kvgossip.api.server", "kvgossip.store.rocks.store", "uvloop"),
    *("cryptography.x509", "cryptography.hazmat.backends.openssl.backend", "encodings.idna"),
)


def main() -> None:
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


def _run_command(streams: list[int], *, command: list[str], cwd: str, environment: dict[str, str]) -> None:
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
    sys.orig_argv, sys.argv = command, command[command.index("kvgossip") :]
    runpy.run_module("kvgossip", run_name="__main__", alter_sys=True)


def _reopen(old: TextIO) -> TextIO:
    """Open a standard stream again, because Python remembers whether its file was seekable."""
    buffering = 1 if old.line_buffering else -1
    return open(old.fileno(), old.mode, buffering, old.encoding, old.errors, newline="\n", closefd=False)


if __name__ == "__main__":
    main()
