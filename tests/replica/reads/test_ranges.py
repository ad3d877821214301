"""The simulator runs the product's scans and range deletes."""

import pytest

from tests.simulation.datatypes import ranges


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(n, marks=pytest.mark.long) for n in range(6, 30))]
)
def test_scans_and_range_deletes_agree_with_a_dictionary(seed: int) -> None:
    assert ranges.run(seed)["live keys"] > 0
