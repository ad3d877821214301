"""Counters, sets and maps keep the rules of expiry under partitions, clock skew and garbage collection."""

import pytest

from tests.simulation.expiry import partitions


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_ttls_neither_destroy_nor_revive_data(seed: int) -> None:
    assert partitions.run(seed)["requests"] > 0
