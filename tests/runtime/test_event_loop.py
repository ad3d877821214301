"""The garbage collector leaves out what a start made, and pauses only for large commits."""

import gc

import pytest

from kvgossip.runtime.event_loop import LARGE_COMMIT_ROWS, freeze_what_started, pause_collections, run
from tests.runtime.peers import until


@pytest.mark.long
def test_a_collection_walks_only_what_came_after_the_start() -> None:
    started: list[list[int]] = [[] for _ in range(10_000)]
    assert len(gc.get_objects()) > len(started)
    thresholds = gc.get_threshold()
    freeze_what_started()  # not undone, since that would also undo what conftest.py has frozen
    assert len(gc.get_objects()) < 1_000
    assert gc.get_threshold() == thresholds, "cycles with large bodies would pile up"


def test_a_large_commit_pauses_collections_and_further_ones_do_not_extend_that() -> None:
    def is_over() -> bool:
        if gc.isenabled():
            return True
        pause_collections(LARGE_COMMIT_ROWS)
        return False

    async def main() -> None:
        pause_collections(LARGE_COMMIT_ROWS - 1)
        assert gc.isenabled()
        pause_collections(LARGE_COMMIT_ROWS)
        assert not gc.isenabled()
        await until(is_over)

    try:
        run(main())
    finally:
        gc.enable()
