from collections.abc import Iterator
from pathlib import Path

import pytest
import uvloop

from kvgossip.tools.mirror import comparison, replicator
from tests.api.server import memory_node, serving
from tests.tools.mirror.sites import EVERY_TYPE, NO_GC, Sites, grant, write


@pytest.fixture
def sites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Sites]:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(replicator, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(comparison, "REQUESTED_PAUSE_FACTOR", 0)
    grant(tmp_path, "read app/")
    for account in ("admin", "reader"):
        (tmp_path / account).write_text(account)
    with (
        serving(memory_node(accounts=tmp_path / "accounts", tuning=NO_GC), uvloop.new_event_loop) as source,
        serving(memory_node(tuning=NO_GC), uvloop.new_event_loop) as destination,
    ):
        write(source, *EVERY_TYPE, {"key": "payroll", "value": "secret"})
        yield Sites(source, destination, tmp_path)
