from collections.abc import Callable, Iterator

import pytest

from kvgossip import Client
from kvgossip.cli.main import main
from tests.api.server import Served, memory_node, serving

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def served() -> Iterator[Served]:
    """A new node for each test, because policies and versions outlive their keys."""
    with serving(memory_node()) as served:
        yield served


@pytest.fixture
def kv(served: Served, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client of the node that the commands use. History is on for ``c/``."""
    monkeypatch.setenv("KVGOSSIP_URL", f"http://127.0.0.1:{served.port}")
    with Client() as client:
        client.history.enable("c/", keep="30d")
        yield client


@pytest.fixture
def run(capfd: pytest.CaptureFixture[str]) -> Run:
    """Runs a command, and returns its exit code, stdout and stderr."""

    def run(*argv: str) -> tuple[int, str, str]:
        try:
            code = main(argv)
        except SystemExit as end:
            code = int(end.code or 0)
        return code, *capfd.readouterr()

    return run
