from collections.abc import Iterator

import pytest

from tests.lab.partition.nodes import RunningCluster, running_cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    with running_cluster(3, allow_faults=True) as started:
        yield started
