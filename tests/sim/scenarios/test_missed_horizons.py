"""The histories in which nodes miss GC horizons contain what they are meant to test."""

import pytest

from tests.simulation.scenarios import missed_horizons

SEEDS = (2, 3, 4, 8)
"""If a change moves these histories, take others from the output of ``simulation datatypes``."""


@pytest.mark.slow
def test_everything_occurs_in_a_history_in_which_nodes_miss_different_horizons() -> None:
    histories = [missed_horizons.run(seed) for seed in SEEDS]
    assert all(counts["missed_horizons"] >= 2 for counts in histories)
    for name in missed_horizons.COUNTS:
        assert any(counts[name] >= (2 if name == "zones" else 1) for counts in histories), name
