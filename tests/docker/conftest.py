"""One image for all tests, and one cluster for most. The cluster is restored to health before each test."""

from collections.abc import Iterator

import pytest

from tests.docker.cluster import PROJECT_PREFIX, Cluster
from tests.docker.engine import build_image, need_engine, remove_stale_projects


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start the shared cluster last, because its nodes and health checks use CPU time until the run ends."""
    items.sort(key=lambda item: bool(item.get_closest_marker("docker")) and "started" in item.fixturenames)


@pytest.fixture(scope="session")
def image() -> str:
    need_engine()
    remove_stale_projects(PROJECT_PREFIX)
    return build_image()


@pytest.fixture(scope="session")
def started(image: str) -> Iterator[Cluster]:
    cluster = Cluster()
    try:
        cluster.up()
        cluster.wait_converged()
        yield cluster
    finally:
        cluster.down()


@pytest.fixture
def cluster(started: Cluster) -> Cluster:
    started.recover()
    return started
