"""The simulator runs the product's scans and range deletes."""

import pytest

from tests.simulation.datatypes import ranges
from tests.suites import cases


@cases("seed", [*range(6), *(pytest.param(n, marks=pytest.mark.slow) for n in range(6, 30))], quick=1, ci=2)
def test_scans_and_range_deletes_agree_with_a_dictionary(seed: int) -> None:
    assert ranges.run(seed)["live keys"] > 0
