"""The histories of majority writes meet the conflicts and refusals that they are meant to check."""

import pytest

from tests.simulation.scenarios import majority_writes


@pytest.mark.slow
def test_a_history_keeps_its_order_through_rewrites_and_refusals():
    metrics = majority_writes.run(1)
    assert metrics["rewrites"] > 0
    assert metrics["refusals"] > 0


def test_a_put_is_not_written_again_over_the_delete_that_followed_it():
    for seed in (0, 1):
        majority_writes.delete_overtakes_put(seed)  # raises ``Violation``
