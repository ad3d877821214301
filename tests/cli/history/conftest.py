from collections.abc import Iterator

import pytest

from kvgossip import Client
from tests.api.server import RunningServer, url_of
from tests.cli.commands import Captured, RunWithOutput, exit_code
from tests.node_fixtures import server_per_test

server = server_per_test
"""A new node for each test, because policies and versions outlive their keys."""


@pytest.fixture
def kv(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client of the node that the commands use. History is on for ``c/``."""
    monkeypatch.setenv("KVGOSSIP_URL", url_of(server))
    with Client() as client:
        client.history.enable("c/", keep="30d")
        yield client


@pytest.fixture
def run(capfd: Captured) -> RunWithOutput:
    """Runs a command, and returns its exit code, stdout and stderr."""

    return lambda *argv: (exit_code(*argv), *capfd.readouterr())
