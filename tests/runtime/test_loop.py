"""The garbage collector walks neither what a start made nor the rows of each commit."""

import gc

import pytest

from kvgossip.runtime.loop import YOUNG_OBJECTS_MAX, freeze_what_started


@pytest.fixture(autouse=True)
def collector_as_it_was():
    thresholds = gc.get_threshold()
    yield
    gc.unfreeze()
    gc.set_threshold(*thresholds)


def test_a_collection_walks_only_what_came_after_the_start() -> None:
    assert len(gc.get_objects()) > 10_000
    freeze_what_started()
    assert len(gc.get_objects()) < 1_000


def test_the_objects_of_a_commit_start_no_collection_but_garbage_still_does() -> None:
    def collections() -> int:
        return sum(generation["collections"] for generation in gc.get_stats())

    freeze_what_started()
    before = collections()
    rows = [[number] for number in range(20_000)]
    assert collections() == before
    del rows
    for _ in range(2 * YOUNG_OBJECTS_MAX):
        cycle: list[object] = []
        cycle.append(cycle)
    assert collections() > before
