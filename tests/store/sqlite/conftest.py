from collections.abc import Iterator
from pathlib import Path

import pytest

from kvgossip.store.sqlite import commits, database, folds, space
from tests.store.sqlite.model import Pair


@pytest.fixture
def pair(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    """A store that checks its disk at every commit, and never pauses after an error."""
    for module, name in ((commits, "CHECK_INTERVAL_S"), (commits, "RETRY_S"), (space, "RECHECK_S")):
        monkeypatch.setattr(module, name, 0.0)
    monkeypatch.setattr(commits, "SLOW_SYNC_S", 3_600.0)
    pair = Pair(tmp_path / "live")
    yield pair
    pair.store.close()


@pytest.fixture
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """End a step after each statement. List this before ``pair``."""
    monkeypatch.setattr(database, "STEP_BYTES", 0)
    monkeypatch.setattr(folds, "STATEMENT_ROWS", 64)
