"""Runs every API test twice: with the fast path ("short"), and through the router alone ("long").

``make test`` includes only the first run, and ``make test-long`` the second.
"""

from collections.abc import Iterator

import pytest

from kvgossip.api.fast_path import FastPath
from tests.api.server import RunningServer, memory_node, serving


@pytest.fixture(scope="module", autouse=True, params=["short", pytest.param("long", marks=pytest.mark.long)])
def request_path_mode(request: pytest.FixtureRequest) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "long":
            patch.setattr(FastPath, "begin", lambda *_: False)
        yield


@pytest.fixture(scope="module")
def server(request_path_mode: None) -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        yield server
