"""A real redis-server on a free loopback port, for the tests of ``kvgossip import redis://…``."""

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.waiting import until

START_ATTEMPTS = 5


@contextmanager
def running_redis(directory: Path, *options: str, port_option: str = "--port") -> Iterator[int]:
    """Yields the port. Without redis-server the test is skipped, except in CI."""
    program = shutil.which("redis-server")
    if program is None:
        missing = "redis-server is missing: install Debian's package redis-server"
        if os.environ.get("CI") == "true":
            pytest.fail(missing)
        pytest.skip(missing)
    for _ in range(START_ATTEMPTS):  # another test may take the port before Redis binds it
        port = free_port()
        argv = [
            program,
            "--bind",
            "127.0.0.1",
            "--save",
            "",
            "--port",
            "0",
            port_option,
            str(port),
            *options,
        ]
        log = directory / f"redis-{port}.log"  # not a pipe, which would block Redis once it is full
        with (
            log.open("wb") as output,
            subprocess.Popen(argv, cwd=directory, stdout=output, stderr=subprocess.STDOUT) as process,
        ):
            try:
                if _wait_until_ready(process, log):
                    yield port
                    return
            finally:
                process.kill()
    pytest.fail(f"redis-server did not start: {log.read_text(errors='replace')}")


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def _wait_until_ready(process: subprocess.Popen[bytes], log: Path) -> bool:
    """Return True once Redis accepts connections, or False if it exits first."""
    until(
        lambda: process.poll() is not None or b"ready to accept connections" in log.read_bytes().lower(),
        "redis-server has started or exited",
    )
    return process.poll() is None
