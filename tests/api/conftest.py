"""Runs every API test twice: with the fast path ("short"), and through the router alone ("long").

The second run is slow.
"""

from collections.abc import Iterator

import pytest
from multidict import CIMultiDictProxy

from kvgossip.api.fast_path import FastPath
from kvgossip.api.http import response as keep_alive
from kvgossip.api.http.headers import READ_HEADERS
from kvgossip.api.http_server import header_validation
from tests.api.server import RunningServer, memory_node, serving


class DeclaredHeaders(CIMultiDictProxy):
    """Fails a request that reads an undeclared header, which would otherwise always seem to be absent."""

    def __contains__(self, name):
        return super().__contains__(declared(name))

    def __getitem__(self, name):
        return super().__getitem__(declared(name))

    def get(self, name, *default):
        return super().get(declared(name), *default)

    def getall(self, name, *default):
        return super().getall(declared(name), *default)


def declared(name: str) -> str:
    assert name.lower() in READ_HEADERS, f"declare {name} in api/http/headers.py"
    return name


@pytest.fixture(
    scope="module",
    autouse=True,
    params=[
        "short",
        pytest.param("long", marks=pytest.mark.slow),
    ],
)
def request_path_mode(request: pytest.FixtureRequest) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(header_validation, "CIMultiDictProxy", DeclaredHeaders)
        if request.param == "long":
            patch.setattr(FastPath, "begin", lambda *_: False)
        yield


@pytest.fixture(scope="module", autouse=True)
def distant_idle_timeout() -> Iterator[None]:
    """Keep the idle timeout from closing a connection that a test expects to be closed for another reason."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(keep_alive, "GRACE_S", 3_600.0)
        yield


@pytest.fixture(scope="module")
def server(request_path_mode: None) -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        yield server
