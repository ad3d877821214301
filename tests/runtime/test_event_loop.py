"""Tests that Python's garbage collector skips startup objects, and pauses for large commits."""

import gc

import pytest

from kvgossip.runtime import event_loop
from kvgossip.runtime.event_loop import LARGE_COMMIT_ROWS, freeze_startup_objects, pause_gc_for_commit, run
from tests.waiting import until_async


@pytest.mark.slow
def test_startup_objects_are_excluded_from_collection() -> None:
    startup_objects: list[list[int]] = [[] for _ in range(10_000)]
    assert len(gc.get_objects()) > len(startup_objects)
    thresholds = gc.get_threshold()
    freeze_startup_objects()  # not undone, since that would also undo what conftest.py has frozen
    assert len(gc.get_objects()) < 1_000
    assert gc.get_threshold() == thresholds, "cycles with large bodies would pile up"


def test_large_commit_pauses_gc_and_further_commits_do_not_extend_the_pause() -> None:
    def has_resumed() -> bool:
        if gc.isenabled():
            return True
        pause_gc_for_commit(LARGE_COMMIT_ROWS)
        return False

    async def main() -> None:
        pause_gc_for_commit(LARGE_COMMIT_ROWS - 1)
        assert gc.isenabled()
        pause_gc_for_commit(LARGE_COMMIT_ROWS)
        assert not gc.isenabled()
        await until_async(has_resumed)

    try:
        run(main())
    finally:
        gc.enable()


def test_full_collections_resume_after_a_large_write(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_loop, "POSTPONE_S", 0.0)
    thresholds = gc.get_threshold()

    async def main() -> None:
        event_loop.FullCollections().postpone()
        assert gc.get_threshold()[:2] == thresholds[:2]
        await until_async(lambda: gc.get_threshold() == thresholds)

    run(main())
