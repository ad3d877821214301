"""A real redis-server on a free loopback port, for the tests of ``kvgossip import redis://…``."""

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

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
    log = b""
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
        with subprocess.Popen(
            argv, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        ) as process:
            try:
                for line in process.stdout:
                    log += line
                    if b"ready to accept connections" in line.lower():
                        yield port
                        return
            finally:
                process.kill()
    pytest.fail(f"redis-server did not start: {log.decode(errors='replace')}")


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]
