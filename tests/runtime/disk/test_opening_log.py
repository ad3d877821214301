"""A store that takes long to open says what it is doing."""

from contextlib import closing
from pathlib import Path
from queue import SimpleQueue
from threading import TIMEOUT_MAX

import pytest

from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.disk import opening_log
from kvgossip.runtime.disk.opening_log import log_slow_opening
from kvgossip.store.directory.progress import Step
from kvgossip.store.sqlite.opening import open_directory
from tests.store.rows import SEED, put, value
from tests.waiting import DEADLINE_S


def test_a_long_step_is_logged_repeatedly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(opening_log, "FIRST_LINE_S", 0.0)
    monkeypatch.setattr(opening_log, "INTERVAL_S", 0.001)
    events: SimpleQueue[Event] = SimpleQueue()
    with log_slow_opening(events.put) as report:
        for description in ("first", "first", "second"):
            report(Step(description))
            while (event := events.get(timeout=DEADLINE_S)).fields["step"] != description:
                pass
            assert event.name == "store-opening"


def test_a_quick_start_logs_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(opening_log, "FIRST_LINE_S", TIMEOUT_MAX / 2)
    events: list[Event] = []
    with log_slow_opening(events.append) as report:
        open_directory(tmp_path, SEED, report=report).close()
    assert events == []


def test_a_store_reports_its_steps_in_order(tmp_path: Path) -> None:
    with closing(open_directory(tmp_path, SEED)) as store:
        put(store, a=value(b"1"))
    steps: list[Step] = []
    open_directory(tmp_path, SEED + 1, report=steps.append).close()
    verbs = [step.description.split()[0] for step in steps]
    assert verbs == ["verifying", "replaying", "loading", "rebuilding"]
