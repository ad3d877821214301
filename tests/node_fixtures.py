"""Fixtures for in-memory nodes with default settings, which differ in how long the nodes live.

A test module or a ``conftest.py`` chooses one by assigning it to the name that its tests use, as in
``server = server_per_test``. Each name gets nodes of its own.
"""

from collections.abc import Iterator

import pytest

from tests.api.server import RunningServer, memory_node, serving
from tests.service.three_nodes import ThreeNodes, three_nodes


@pytest.fixture
def server_per_test() -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        yield server


@pytest.fixture(scope="module")
def server_per_module() -> Iterator[RunningServer]:
    with serving(memory_node()) as server:
        yield server


@pytest.fixture(scope="module")
def three_nodes_per_module() -> Iterator[ThreeNodes]:
    with three_nodes() as nodes:
        yield nodes
