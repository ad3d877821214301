from collections.abc import Callable, Iterator

import pytest

from kvgossip import Client
from kvgossip.cli.main import main
from tests.api.server import RunningServer
from tests.node_fixtures import server_per_test

Run = Callable[..., tuple[int, str, str]]


server = server_per_test
"""A new node for each test, because policies and versions outlive their keys."""


@pytest.fixture
def kv(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client of the node that the commands use. History is on for ``c/``."""
    monkeypatch.setenv("KVGOSSIP_URL", f"http://127.0.0.1:{server.port}")
    with Client() as client:
        client.history.enable("c/", keep="30d")
        yield client


@pytest.fixture
def run(capfd: pytest.CaptureFixture[str]) -> Run:
    """Runs a command, and returns its exit code, stdout and stderr."""

    def run(*argv: str) -> tuple[int, str, str]:
        try:
            code = main(argv)
        except SystemExit as error:
            code = int(error.code or 0)
        return code, *capfd.readouterr()

    return run
