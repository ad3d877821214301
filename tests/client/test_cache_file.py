"""A follower's cache file has the keys that were alive when it stopped, and no others."""

import json
import shutil
import socket
import time
from dataclasses import replace
from types import SimpleNamespace
from uuid import uuid4

import pytest

from kvgossip.client.entry import Entry
from kvgossip.client.following import live_mapping, renewal_checks, snapshot_file
from kvgossip.client.following.renewal_checks import RenewalChecks
from kvgossip.client.http import failover
from kvgossip.service import watch
from tests.api.stub_server import UNREACHABLE_URL
from tests.client.blocking_adapter import values_of
from tests.client.cache_files import PRESENT, feed, load, put
from tests.waiting import DEADLINE_S, until

HOUR_S = 3_600


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """The follower's clocks, which ``clock.ahead_s`` advances. Nodes send no heartbeats."""
    clock = SimpleNamespace(ahead_s=0)
    clock.time = lambda: time.time() + clock.ahead_s
    clock.monotonic = lambda: time.monotonic() + clock.ahead_s
    monkeypatch.setattr(live_mapping, "time", clock)
    monkeypatch.setattr(snapshot_file, "time", clock)
    monkeypatch.setattr(live_mapping, "SAVE_INTERVAL_S", 1_000)
    monkeypatch.setattr(live_mapping, "UPKEEP_INTERVAL_S", 0.005)
    monkeypatch.setattr(live_mapping, "CONFIRM_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(watch, "HEARTBEAT_S", HOUR_S)
    return clock


@pytest.fixture
def prefix():
    return f"{uuid4()}/"


@pytest.fixture
def file(tmp_path):
    return tmp_path / "cache"


def test_only_renewed_keys_outlive_their_ttl_after_a_close_or_a_crash(connect, kv, prefix, file, clock):
    for name in ("renewed", "expiring", "rewritten"):
        kv.set(prefix + name, "up", ttl=HOUR_S)
    with kv.follow(prefix, cache_file=file) as keys:
        until(file.exists)
        kv.touch(prefix + "renewed", 2 * HOUR_S)
        kv.touch(prefix + "rewritten", 2 * HOUR_S)
        clock.ahead_s = HOUR_S / 2
        until(lambda: file.read_text().count('"renewed": true') == 2)
        crashed = shutil.copy(file, file.with_name("crashed"))
        kv.set(prefix + "rewritten", "draining", ttl=HOUR_S)
        until(lambda: keys.get("rewritten") == "draining")
    until(lambda: load(file, prefix).get("rewritten") == "draining")
    assert len(load(crashed, prefix)) == 3
    clock.ahead_s = 100 * HOUR_S
    assert set(load(crashed, prefix)) == {"renewed", "rewritten"}
    file.write_text(json.dumps(json.loads(file.read_text()) | {"url": UNREACHABLE_URL}))
    for _ in range(2):
        with connect(UNREACHABLE_URL).follow(prefix, cache_file=file) as keys:
            assert values_of(keys) == {"renewed": "up"}


@pytest.mark.slow
def test_the_last_changes_are_saved_while_the_stream_is_quiet(kv, prefix, file, clock):
    kv.set(prefix + "dead", "up", ttl=HOUR_S)
    with kv.follow(prefix, cache_file=file) as keys:
        until(file.exists)
        kv.touch(prefix + "dead", 0.001)
        kv.set(prefix + "new", "up")
        until(lambda: list(values_of(keys)) == ["new"])
        clock.ahead_s = 1_000
        until(lambda: list(load(file, prefix)) == ["new"])


def test_a_node_decides_about_old_ttls_before_follow_returns(kv, prefix, file, clock):
    for name in ("live", "dead"):
        kv.set(prefix + name, "up", ttl=HOUR_S)
    with kv.follow(prefix, cache_file=file):
        until(file.exists)
    document = json.loads(file.read_text())
    document["items"]["dead"]["renewed"] = True
    file.write_text(json.dumps(document))
    kv.delete(prefix + "dead")
    clock.ahead_s = 2 * HOUR_S
    with kv.follow(prefix, cache_file=file, wait=None) as keys:
        assert values_of(keys) == {"live": "up"}


def test_a_silent_node_does_not_hold_up_the_start(connect, file, monkeypatch):
    monkeypatch.setattr(live_mapping, "CONFIRM_TIMEOUT_S", 0.01)
    monkeypatch.setattr(failover, "FAILOVER_TIMEOUT_S", HOUR_S)
    feed(load(file), put("a", expires_ms=1), PRESENT)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        kv = connect(f"http://127.0.0.1:{silent.getsockname()[1]}", timeout=HOUR_S)
        with kv.follow(cache_file=file, wait=None) as keys:
            assert list(values_of(keys)) == ["a"]
            silent.close()


def test_heartbeats_are_saved_only_on_close(file, clock):
    mapping = load(file)
    feed(mapping, put("a"), PRESENT)
    saved, clock.ahead_s = file.read_text(), HOUR_S
    feed(mapping, {"event": "mark", "token": "later"})
    assert file.read_text() == saved
    mapping._save_on_close()
    assert load(file).age < HOUR_S


def test_a_stop_during_a_resend_revives_no_key(file, clock):
    mapping = load(file)
    feed(mapping, put("expired", expires_ms=(clock.time() + HOUR_S) * 1_000), put("deleted"), PRESENT)
    clock.ahead_s = 2 * HOUR_S
    mapping._remove_expired()
    feed(mapping, {"event": "reset"}, put("new"))
    mapping._save()
    restarted = load(file)
    assert "expired" not in restarted
    restarted._tracker.request()
    feed(restarted, put("new"), PRESENT)
    assert list(restarted) == ["new"]


def test_a_fork_revives_no_key(file, clock):
    feed(load(file), put("expired", expires_ms=(clock.time() + HOUR_S) * 1_000), PRESENT)
    clock.ahead_s = 2 * HOUR_S
    mapping = load(file)
    mapping._request_all_keys_again()
    mapping._tracker.request()
    feed(mapping, put("new"), PRESENT)
    assert list(load(file)) == ["new"]


# -- when values are checked

ENTRY = Entry("a", b"", "", "1", 100_000)


@pytest.mark.parametrize(
    ("renewed_s", "expected_s"),
    [(33, [40]), (50, [40, 80]), (99, [40, 80, 101]), (107, [40, 80, 101, 102, 104, 108])],
)
def test_checks_end_with_the_first_renewal(renewed_s, expected_s):
    checks, checked_s = RenewalChecks(), []
    checks.note("a", ENTRY, 0)
    checks.note("permanent", Entry("permanent", b"", ""), 0)
    for now_s in range(500):
        if due := checks.take_due(now_s * 1_000):
            checked_s.append(now_s)
            current = replace(ENTRY, expires_ms=200_000) if now_s >= renewed_s else ENTRY
            checks.handle_results(due, [current], now_s * 1_000)
    assert checked_s == expected_s
    assert checks.is_renewed(ENTRY)


@pytest.mark.parametrize(("body", "is_renewed"), [(ENTRY.body, True), (b"other", False)])
def test_a_value_that_another_holder_has_taken_over_still_counts_as_renewed(body, is_renewed):
    checks, rewritten = RenewalChecks(), Entry("a", body, "", "2", 200_000)
    checks.mark_renewed(ENTRY)
    checks.note("a", rewritten, 0)
    assert checks.is_renewed(rewritten) is is_renewed


def test_a_failed_check_is_repeated_until_the_key_is_gone():
    checks = RenewalChecks()
    checks.note("a", ENTRY, 0)
    assert [checks.take_due(now_ms) for now_ms in (40_000, 41_000, 45_000)] == [[ENTRY], [], [ENTRY]]
    checks.note("a", None, 45_000)
    assert not checks.handle_results([ENTRY], [replace(ENTRY, expires_ms=None)], 45_000)
    assert not checks.take_due(1e9)


def test_many_keys_are_checked_in_several_requests(monkeypatch):
    monkeypatch.setattr(renewal_checks, "BATCH_KEYS_MAX", 2)
    checks = RenewalChecks()
    for key in "abc":
        checks.note(key, replace(ENTRY, key=key), 0)
    assert [len(checks.take_due(now_ms)) for now_ms in (40_000, 40_001, 41_000)] == [2, 0, 1]
