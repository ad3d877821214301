"""Tests with third-party clients: curl, nginx, Node.js and requests. ``need("curl")`` requires one."""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from kvgossip.lab.local_cluster import LocalCluster
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import ForkedCluster


@pytest.fixture
def make_cluster() -> Iterator[MakeCluster]:
    """``LocalCluster``, killed at the end of the test: a graceful stop waits seconds for a crashed peer."""

    def make(count: int, **options: Any) -> LocalCluster:
        cluster = cleanup.enter_context(ForkedCluster(count, **options))
        cleanup.callback(cluster.kill)
        return cluster

    with ExitStack() as cleanup:
        yield make
