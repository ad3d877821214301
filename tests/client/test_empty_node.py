"""A node that restarts without its data, at the same URL, empties no copy of its keys."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from kvgossip import Client
from kvgossip.client.following import live_mapping
from kvgossip.replica.watches import cursor
from kvgossip.service import watch
from tests.api.server import memory_node, serving, url_of
from tests.client.blocking_adapter import values_of
from tests.suites import cases
from tests.waiting import DEADLINE_S, until


@pytest.fixture(autouse=True)
def short_catch_up(monkeypatch):
    """The new node waits this long for the writes of the old one's token."""
    monkeypatch.setattr(cursor, "CATCH_UP_MS_MAX", 100)


@cases("restarts_program", [False, True], quick=2)
def test_a_mapping_and_its_file_wait_for_the_keys_to_be_written_again(
    connect, tmp_path, caplog, restarts_program
):
    cache = tmp_path / "flags.json"
    with ExitStack() as stack:
        with serving(memory_node()) as old:
            old.put("/v1/kv/flags/a", b"1")
            old.put("/v1/kv/flags/b", b"2")
            kv = connect(url_of(old))
            flags = stack.enter_context(kv.follow("flags/", json=True, cache_file=cache))
            until(cache.exists)
            if restarts_program:
                stack.close()
        with serving(memory_node(), port=old.port) as new:
            if restarts_program:
                flags = stack.enter_context(kv.follow("flags/", json=True, cache_file=cache))
            until(lambda: "another cluster" in caplog.text or not values_of(flags))
            assert values_of(flags) == {"a": 1, "b": 2}
            assert '"b"' in cache.read_text()
            new.put("/v1/kv/flags/a", b"3")
            until(lambda: values_of(flags) == {"a": 3})
            new.call("DELETE", "/v1/kv/flags/a")
            until(lambda: not values_of(flags), "its own cluster may empty the copy")


def test_a_kept_value_still_expires(monkeypatch, caplog):
    monkeypatch.setattr(watch, "HEARTBEAT_S", 0.05)
    with ExitStack() as stack:
        with serving(memory_node()) as old:
            kv = stack.enter_context(Client(url_of(old)))
            kv.batch().set("flags/a", 1).set("flags/b", 2, ttl=3_600).run()
            flags = stack.enter_context(kv.follow("flags/"))
        with serving(memory_node(), port=old.port):
            until(lambda: "another cluster" in caplog.text or not flags)
            later_s = time.time() + 7_200
            clock = SimpleNamespace(time=lambda: later_s, monotonic=time.monotonic)
            monkeypatch.setattr(live_mapping, "time", clock)
            until(lambda: "b" not in flags)
            assert flags.copy() == {"a": 1}


@pytest.mark.slow
def test_a_watch_reports_no_delete_that_nobody_made(caplog):
    with ExitStack() as stack:
        with serving(memory_node()) as old:
            old.put("/v1/kv/flags/a", b"1")
            changes = stack.enter_context(closing(stack.enter_context(Client(url_of(old))).watch("flags/")))
            assert next(changes).key == "flags/a"
            old.put("/v1/kv/flags/a", b"2")
            assert next(changes).entry.body == b"2"
        with ThreadPoolExecutor() as pool, serving(memory_node(), port=old.port) as new:
            change = pool.submit(next, changes)
            try:
                until(lambda: "another cluster" in caplog.text or change.done())
            finally:
                new.put("/v1/kv/flags/a", b"3")  # this also ends the thread
            assert change.result(DEADLINE_S).entry is not None
