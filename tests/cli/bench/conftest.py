from collections.abc import Iterator

import pytest

from tests.cli.bench.nodes import Running, running


@pytest.fixture(scope="module")
def cluster() -> Iterator[Running]:
    with running(3, allow_faults=True) as started:
        yield started
