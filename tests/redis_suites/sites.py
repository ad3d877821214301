"""Web servers that run for the duration of a test, and a visitor who keeps a cookie."""

import socket
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from tests.redis_suites.runs import isolated_variables
from tests.waiting import DEADLINE_S, until


@contextmanager
def serving(address: str, command: Sequence[str | Path], **variables: str) -> Iterator[None]:
    """Run a server and wait until it listens at ``address``. Its log is printed for pytest's report."""
    host, _, port = address.rpartition(":")
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        process = subprocess.Popen(
            command,
            env=isolated_variables(variables),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
        )

        def is_listening() -> bool:
            assert process.poll() is None, f"{command[0]} exited with code {process.returncode}"
            with socket.socket() as probe:
                return probe.connect_ex((host, int(port))) == 0

        try:
            until(is_listening, f"{command[0]} listens at {address}")
            yield
        finally:
            process.kill()
            process.wait()
            log.seek(0)
            print(log.read()[-5_000:])


class Visitor:
    """Sends the latest cookie that it was given to every site, as a browser does behind a load balancer."""

    def __init__(self) -> None:
        self._headers: dict[str, str] = {}

    def request(self, address: str, path: str) -> tuple[int, str]:
        """The status and body of a GET."""
        with closing(HTTPConnection(address, timeout=DEADLINE_S)) as connection:
            connection.request("GET", path, headers=self._headers)
            response = connection.getresponse()
            cookie = response.getheader("Set-Cookie", "").partition(";")[0]
            if cookie.partition("=")[2]:  # keep a deleted cookie, to show that its session is gone too
                self._headers["Cookie"] = cookie
            return response.status, response.read().decode()

    def get(self, address: str, path: str) -> str:
        """The body of a GET that must succeed."""
        status, body = self.request(address, path)
        assert status == 200, body
        return body
