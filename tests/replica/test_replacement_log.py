"""The log of replaced names survives restarts, and overwrites its oldest page when it is full."""

from types import SimpleNamespace

from kvgossip.replica import replacement_log
from kvgossip.replica.replacement_log import PAGE_ENTRIES, ReplacementLog
from tests.replica.manual_replica import kv


def test_the_newest_entries_survive_a_restart_at_any_position(monkeypatch):
    monkeypatch.setattr(replacement_log, "ENTRIES_MAX", 3 * PAGE_ENTRIES)
    pages = {}
    store = SimpleNamespace(scan_meta=lambda _prefix: sorted(pages.items()))
    transaction = SimpleNamespace(stage_meta=pages.__setitem__)
    log = ReplacementLog(store)
    for newest in range(8 * PAGE_ENTRIES):
        log.append(kv(str(newest)), newest, transaction)
        log = ReplacementLog(store)
        for timestamp in range(max(newest - 2 * PAGE_ENTRIES, 0), newest + 1):
            assert log.find(kv(str(timestamp))) == timestamp
    assert len(pages) == 3
    assert log.find(kv("0")) is None
