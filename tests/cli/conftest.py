from collections.abc import Iterator

import pytest

from tests.api.server import RunningServer, memory_node, serving


@pytest.fixture(scope="module")
def server() -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        yield server
