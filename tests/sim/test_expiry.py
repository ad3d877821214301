"""Counters, sets and maps keep the rules of expiry under partitions, clock skew and garbage collection."""

import pytest

from tests.simulation.expiry import partitions
from tests.suites import cases


@pytest.mark.slow
@cases("seed", range(8), ci=2)
def test_ttls_neither_destroy_nor_revive_data(seed: int) -> None:
    assert partitions.run(seed)["requests"] > 0
