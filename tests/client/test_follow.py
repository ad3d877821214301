"""``follow`` and ``watch`` deliver every change, and survive outages and forks."""

import json
import os
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import SimpleNamespace

import pytest

from kvgossip import AsyncClient, Client, UnreachableError
from kvgossip.client.following import live_mapping
from kvgossip.client.http import failover
from kvgossip.replica.watches import cursor
from tests.api.server import memory_node, serving, url_of
from tests.api.stub_server import UNREACHABLE_URL
from tests.client.blocking_adapter import values_of
from tests.client.cache_files import FIRST_RELEASE
from tests.waiting import DEADLINE_S, until


def test_a_mapping_follows_every_change(kv):
    reported = []
    kv.delete("flags/new-ui")
    kv.set("flags/old", '"on"')
    with kv.follow("flags/", json=True, on_change=lambda *change: reported.append(change)) as flags:
        assert values_of(flags) == {"old": "on"}
        kv.set("flags/new-ui", False)
        until(lambda: flags.get("new-ui") is False, "the change arrives")
        kv.delete("flags/old")
        until(lambda: values_of(flags) == {"new-ui": False}, "it is gone")
        assert reported == [("old", "on"), ("new-ui", False), ("old", None)]
        assert flags.get("old", "off") == "off"
        assert flags.age < 15


def test_age_includes_a_suspend_and_ignores_a_backward_step(monkeypatch):
    clocks = SimpleNamespace(monotonic=lambda: 50.0, time=lambda: 10_000.0)
    monkeypatch.setattr(live_mapping, "time", clocks)
    flags = live_mapping.LiveMapping("flags/", json=False, on_change=None, cache_file=None)
    flags._tracker.has_initial_keys = True
    flags._apply([])
    clocks.time = lambda: 13_600.0
    assert flags.age == 3_600
    flags._apply([])
    assert flags.age == 0
    clocks.monotonic, clocks.time = lambda: 55.0, lambda: 10_000.0
    assert flags.age == 5


@pytest.mark.parametrize(
    ("connect", "fail"),
    [("Client", lambda: 1 / 0), ("AsyncClient", lambda: 1 / 0), ("Client", sys.exit)],
    indirect=["connect"],
)
def test_a_failing_callback_does_not_stop_the_follower(kv, fail, caplog):
    with kv.follow("failing/", on_change=lambda *_: fail()) as keys:
        for value in ("1", "2"):
            kv.set("failing/a", value)
            until(lambda value=value: keys.get("a") == value, "the change arrives")
        kv.delete("failing/a")
    assert "on_change failed for 'a'" in caplog.text


@pytest.mark.slow
def test_a_follower_survives_an_outage_and_starts_from_a_snapshot(connect, tmp_path):
    saved = tmp_path / "flags.json"
    with serving(memory_node()) as server:
        kv = connect(url := url_of(server))
        kv.set("flags/a", 1)
        kv.set("flags/short", 1, ttl=0.5)
        follower = kv.follow("flags/", cache_file=saved)
        follower.__enter__()
        assert follower.get("a") == 1
    assert follower.get("a") == 1, "every node is gone"
    until(lambda: follower.get("short") is None, "it expires by the clock of this machine")
    follower.__exit__(None, None, None)
    assert saved.stat().st_mode & 0o777 == 0o600
    with connect([UNREACHABLE_URL, url]).follow("flags/", cache_file=saved) as flags:
        assert values_of(flags) == {"a": 1}
        assert flags.age > 0
    with (
        pytest.raises(UnreachableError, match="connection refused"),
        connect(UNREACHABLE_URL).follow("flags/", wait=0.1),
    ):
        pass


@pytest.mark.slow
def test_a_snapshot_is_brought_up_to_date_by_another_node(connect, tmp_path, monkeypatch):
    """The watch resumes from the saved token, or is reset if the node lacks the token's writes."""
    monkeypatch.setattr(cursor, "CATCH_UP_MS_MAX", 100)  # how long the node waits for those writes
    saved = tmp_path / "flags.json"
    with serving(memory_node()) as server:
        kv = connect(url := url_of(server))
        kv.set("flags/a", 1)
        kv.set("flags/b", 1)
        with kv.follow("flags/", cache_file=saved) as flags:
            assert values_of(flags) == {"a": 1, "b": 1}
    with serving(memory_node()) as server:
        kv = connect([url_of(server), url])
        kv.set("flags/b", 2)
        with kv.follow("flags/", cache_file=saved) as flags:
            until(lambda: values_of(flags) == {"b": 2}, "keys that were not resent are gone")


@pytest.mark.slow
def test_an_empty_cluster_does_not_wipe_a_snapshot(connect, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(cursor, "CATCH_UP_MS_MAX", 10)
    saved = tmp_path / "flags.json"
    with serving(memory_node()) as server:
        kv = connect(url := url_of(server))
        kv.set("flags/a", 1)
        with kv.follow("flags/", cache_file=saved):
            pass
    with serving(memory_node()) as server:
        kv = connect([f"http://localhost:{server.port}", url])  # another URL, even if the port is reused
        with kv.follow("flags/", cache_file=saved) as flags:
            until(lambda: "another cluster" in caplog.text or not values_of(flags), "the node has responded")
            assert values_of(flags) == {"a": 1}
            assert list(json.loads(saved.read_text())["items"]) == ["a"]
            kv.set("flags/b", 2)
            until(lambda: values_of(flags) == {"b": 2}, "a cluster with keys replaces the copy")


def test_a_snapshot_of_another_cluster_is_not_loaded(connect, kv, tmp_path, caplog):
    saved = tmp_path / "flags.json"
    with serving(memory_node()) as server:
        staging = connect(url_of(server))
        staging.set("staging/a", 1)
        with staging.follow("staging/", cache_file=saved):
            pass
    with (
        pytest.raises(UnreachableError),
        connect(UNREACHABLE_URL).follow("staging/", cache_file=saved, wait=0.1),
    ):
        pass
    assert "another cluster" in caplog.text
    content = saved.read_text()
    with kv.follow("staging/", cache_file=saved) as flags:
        assert values_of(flags) == {}
        until(lambda: flags.age < 15)
    kv.set("staging/b", 2)
    assert saved.read_text() == content, "a cluster without keys does not empty the file"
    with kv.follow("staging/", cache_file=saved):
        until(lambda: list(json.loads(saved.read_text())["items"]) == ["b"])
    kv.delete("staging/b")


@pytest.mark.parametrize("url", [None, UNREACHABLE_URL + "/", UNREACHABLE_URL.replace("//", "//***@")])
def test_a_snapshot_of_an_earlier_release_is_loaded_without_a_node(connect, tmp_path, url):
    source = {} if url is None else {"url": url, "cluster_id": "01"}
    (tmp_path / "copy").write_text(json.dumps(json.loads(FIRST_RELEASE) | source))
    with connect(UNREACHABLE_URL).follow(cache_file=tmp_path / "copy") as keys:
        assert values_of(keys) == {"old": 1}


def test_a_snapshot_that_names_no_node_outlasts_an_empty_cluster(connect, tmp_path, caplog):
    (tmp_path / "copy").write_bytes(FIRST_RELEASE)
    with (
        serving(memory_node()) as server,
        connect(url_of(server)).follow(cache_file=tmp_path / "copy") as keys,
    ):
        until(lambda: "another cluster" in caplog.text)
        assert values_of(keys) == {"old": 1}


@pytest.mark.parametrize("text", ["", '{"format": 1, "prefix": "none/", "token": "t"}'])
def test_an_invalid_snapshot_file_is_logged_and_ignored(kv, tmp_path, caplog, text):
    (tmp_path / "copy").write_text(text)
    with kv.follow("none/", cache_file=tmp_path / "copy") as keys:
        assert values_of(keys) == {}
    assert f"cache file {tmp_path / 'copy'}" in caplog.text


def test_a_watch_reports_changes_and_can_skip_existing_keys(kv):
    kv.delete_prefix("w/")
    kv.set("w/a", 1)
    changes = kv.watch("w/")
    assert next(changes).value == 1
    changes.close()
    with ThreadPoolExecutor(1) as thread:
        new = kv.watch("w/", only_new=True)
        reported = thread.submit(next, new)
        until(lambda: kv.set("w/b", time.time()) and reported.done(), "a later write is reported")
        assert reported.result().key == "w/b"
        new.close()


def test_a_follower_fails_over_from_a_hanging_node(connect, server, monkeypatch):
    monkeypatch.setattr(failover, "FAILOVER_TIMEOUT_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as hanging:
        kv = connect(f"http://127.0.0.1:{hanging.getsockname()[1]},{url_of(server)}", timeout=3_600)
        with kv.follow("none/", wait=DEADLINE_S) as keys:
            assert values_of(keys) == {}


def test_a_follower_with_zero_wait_starts_empty(connect, server):
    with connect(UNREACHABLE_URL).follow("flags/", wait=0) as flags:
        assert values_of(flags) == {}
        assert flags.age == float("inf")


def test_renewing_a_ttl_does_not_call_on_change(kv):
    reported = []
    kv.delete("renewed/a")
    with kv.follow("renewed/", on_change=lambda *change: reported.append(change)) as keys:
        kv.set("renewed/a", 1, ttl=60)
        kv.set("renewed/a", 1, ttl=60)
        kv.set("renewed/a", True)
        until(lambda: keys.get("a") is True, "the change arrives")
    assert reported == [("a", 1), ("a", True)]


def test_a_change_interrupted_by_a_fork_reaches_the_child(server):
    kv = Client(url_of(server))
    with kv.follow("torn/") as keys:
        take, child = keys._tracker.handle_line, 0

        def take_and_fork(line):
            nonlocal child
            changes = take(line)
            if changes and not child:
                child = os.fork()
                if not child:
                    has_seen_change = False
                    try:
                        until(lambda: keys.get("a") == 1, "the change arrives")
                        has_seen_change = True
                    finally:
                        os._exit(0 if has_seen_change else 1)
            return changes

        keys._tracker.handle_line = take_and_fork
        kv.set("torn/a", 1)
        until(lambda: child, "it has forked")
        assert os.waitpid(child, 0)[1] == 0


def test_a_value_that_is_not_json_is_falsy_and_logged_once(kv, server, caplog):
    server.put("/v1/kv/texts/form", b"true", Content_Type="application/x-www-form-urlencoded")
    kv.set("texts/flag", "of")
    with kv.follow("texts/", json=True) as flags:
        kv.set("texts/flag", "ture")
        until(lambda: flags.get("flag") == kv.get("texts/flag") == "ture", "the change arrives")
        assert not flags.get("flag", True)
        assert flags.get("form") is True
    assert caplog.text.count("is not JSON") == caplog.text.count("'texts/flag'") == 1


@pytest.mark.parametrize("read", [len, dict, lambda keys: keys.get("a"), lambda keys: "a" in keys])
def test_an_async_follower_that_was_never_entered_raises_when_it_is_read(read):
    with pytest.raises(RuntimeError, match="async with"):
        read(AsyncClient(UNREACHABLE_URL).follow("flags/"))


@pytest.mark.parametrize("limit", [None, timedelta(seconds=30), float("inf")])
def test_a_time_out_may_be_none_or_a_timedelta(connect, server, limit):
    kv = connect(url_of(server), timeout=limit)
    kv.set("patient/a", 1)
    with kv.follow("patient/", wait=limit) as keys:
        assert values_of(keys) == {"a": 1}
