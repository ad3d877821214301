"""A fork waits for the threads that are inside SQLite, unless they are stuck."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from threading import Event

import pytest

from kvgossip.store.sqlite import forks
from tests.store.sqlite.model import Pair

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")


def is_set_in_child(event: Event) -> bool:
    if not (child := os.fork()):
        os._exit(event.is_set())
    return bool(os.waitpid(child, 0)[1])


@pytest.mark.slow
@pytest.mark.parametrize("is_stuck", [False, True])
@pytest.mark.parametrize("activity", ["reading", "writing", "opening"])
def test_a_fork_waits_for_a_thread_unless_it_is_stuck(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, activity: str, is_stuck: bool
) -> None:
    database, has_entered, is_leaving, has_forked = pair.store._database, Event(), Event(), Event()
    section: AbstractContextManager[object]
    section = {"reading": database.lock, "writing": database.writing(), "opening": forks.no_fork}[activity]
    monkeypatch.setattr(forks, "STALL_S", 0.01 if is_stuck else 60)

    def work() -> None:
        with section:
            has_entered.set()
            while not (has_forked.wait(0.001) or (forks._held and not is_stuck)):
                pass
            is_leaving.set()

    with ThreadPoolExecutor(1) as pool:
        pool.submit(work)
        has_entered.wait()
        has_waited = is_set_in_child(is_leaving)
        has_forked.set()
    assert has_waited != is_stuck
    pair.commit()
    pair.check()


def test_a_fork_passes_between_the_statements_of_a_step(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    database, has_begun, has_forked = pair.store._database, Event(), Event()
    monkeypatch.setattr(forks, "STALL_S", 600)

    def work() -> Iterator[object]:
        while not has_forked.is_set():
            yield database.writer.execute("UPDATE state SET slack_bytes = 0")
            has_begun.set()

    with ThreadPoolExecutor(1) as pool:
        step = pool.submit(database.run_in_steps, work())
        has_begun.wait()
        assert is_set_in_child(has_begun)
        has_forked.set()
        step.result()
    pair.check()
