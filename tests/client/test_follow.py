"""``follow`` and ``watch``: always up to date, also while no node answers."""

import json
import os
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from kvgossip import AsyncClient, Client, NotReached
from kvgossip.client.http import failover as fail_over
from kvgossip.node.watches import cursor as watch
from tests.api.server import Served, memory_node, serving
from tests.cli.test_several_nodes import NOBODY
from tests.faults.calls import until


def url_of(served: Served) -> str:
    return f"http://127.0.0.1:{served.port}"


def values_of(flags):
    inner = getattr(flags, "inner", flags)
    return dict(inner)


def test_a_mapping_follows_every_change(kv):
    told = []
    kv.delete("flags/new-ui")
    kv.set("flags/old", "on")
    with kv.follow("flags/", json=True, on_change=lambda *change: told.append(change)) as flags:
        assert values_of(flags) == {"old": "on"}
        kv.set("flags/new-ui", False)
        until(lambda: flags.get("new-ui") is False, "it is told")
        kv.delete("flags/old")
        until(lambda: values_of(flags) == {"new-ui": False}, "it is gone")
        assert told == [("old", "on"), ("new-ui", False), ("old", None)]
        assert flags.get("old", "off") == "off"
        assert flags.age < 15


def test_a_callback_that_fails_does_not_end_it(kv, caplog):
    with kv.follow("failing/", on_change=lambda *_: 1 / 0) as keys:
        for value in ("1", "2"):
            kv.set("failing/a", value)
            until(lambda value=value: keys.get("a") == value, "it is told")
        kv.delete("failing/a")
    assert "on_change failed for 'a'" in caplog.text


def test_it_goes_on_while_no_node_answers_and_starts_from_a_copy(connect, tmp_path):
    saved = tmp_path / "flags.json"
    with serving(memory_node()) as served:
        kv = connect(url_of(served))
        kv.set("flags/a", 1)
        kv.set("flags/short", 1, ttl=0.5)
        follower = kv.follow("flags/", saved=saved)
        follower.__enter__()
        assert follower.get("a") == 1
    assert follower.get("a") == 1, "every node is gone"
    until(lambda: follower.get("short") is None, "it expires by the clock of this machine")
    follower.__exit__(None, None, None)
    assert saved.stat().st_mode & 0o777 == 0o600
    with connect(NOBODY).follow("flags/", saved=saved) as flags:
        assert values_of(flags) == {"a": 1}
        assert flags.age > 0
    with pytest.raises(NotReached, match="nothing listens there"), connect(NOBODY).follow("flags/", wait=0.1):
        pass


def test_a_copy_is_brought_up_to_date_by_another_node(connect, tmp_path, monkeypatch):
    """It begins with what has changed since; or anew, if the node knows nothing of what the copy has."""
    monkeypatch.setattr(watch, "CATCH_UP_MS_MAX", 100)  # until it gives up to hear of that
    saved = tmp_path / "flags.json"
    with serving(memory_node()) as served:
        kv = connect(url_of(served))
        kv.set("flags/a", 1)
        kv.set("flags/b", 1)
        with kv.follow("flags/", saved=saved) as flags:
            assert values_of(flags) == {"a": 1, "b": 1}
    with serving(memory_node()) as served:
        kv = connect(url_of(served))
        kv.set("flags/b", 2)
        with kv.follow("flags/", saved=saved) as flags:
            until(lambda: values_of(flags) == {"b": 2}, "what was not shown again is gone")


@pytest.mark.parametrize("text", ["", "{}", "[1]", '{"format": 1}'])
def test_a_file_that_is_no_copy_is_named_and_not_used(kv, tmp_path, caplog, text):
    (tmp_path / "copy").write_text(text)
    with kv.follow("none/", saved=tmp_path / "copy") as keys:
        assert values_of(keys) == {}
    assert f"ignoring the saved copy {tmp_path / 'copy'}" in caplog.text


def test_a_watch_tells_every_change_and_can_leave_out_what_is_there(kv):
    kv.delete_prefix("w/")
    kv.set("w/a", 1)
    changes = kv.watch("w/")
    assert next(changes).value == 1
    changes.close()
    with ThreadPoolExecutor(1) as thread:
        new = kv.watch("w/", only_new=True)
        told = thread.submit(next, new)
        until(lambda: kv.set("w/b", time.time()) and told.done(), "a write that comes later is told")
        assert told.result().key == "w/b"
        new.close()


def test_a_node_that_hangs_is_passed_over(connect, served, monkeypatch):
    monkeypatch.setattr(fail_over, "CONNECT_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as hanging:
        kv = connect(f"http://127.0.0.1:{hanging.getsockname()[1]},{url_of(served)}")
        with kv.follow("none/", wait=8) as keys:
            assert values_of(keys) == {}


def test_it_can_begin_without_keys_that_come_later(connect, served):
    with connect(NOBODY).follow("flags/", wait=0) as flags:
        assert values_of(flags) == {}
        assert flags.age == float("inf")


def test_a_renewal_is_no_change_of_a_value(kv):
    told = []
    kv.delete("renewed/a")
    with kv.follow("renewed/", on_change=lambda *change: told.append(change)) as keys:
        kv.set("renewed/a", 1, ttl=60)
        kv.set("renewed/a", 1, ttl=60)
        kv.set("renewed/a", True)
        until(lambda: keys.get("a") is True, "it is told")
    assert told == [("a", 1), ("a", True)]


def test_a_change_during_which_a_process_forks_reaches_the_new_one(served):
    kv = Client(url_of(served))
    with kv.follow("torn/") as keys:
        take, child = keys._mirror.take, 0

        def take_and_fork(line):
            nonlocal child
            changes = take(line)
            if changes and not child:
                child = os.fork()
                if not child:
                    is_told = False
                    try:
                        until(lambda: keys.get("a") == 1, "it is told")
                        is_told = True
                    finally:
                        os._exit(0 if is_told else 1)
            return changes

        keys._mirror.take = take_and_fork
        kv.set("torn/a", 1)
        until(lambda: child, "it has forked")
        assert os.waitpid(child, 0)[1] == 0


def test_a_new_process_follows_by_itself(served):
    """Servers that load an application before they fork give each worker its own thread."""
    kv = Client(url_of(served))
    with kv.follow("forked/", json=True) as flags:
        reading, writing = os.pipe()
        child = os.fork()
        if not child:
            try:
                until(lambda: flags.get("a") == 1, "it is told")
                os.write(writing, json.dumps([kv.get("forked/a"), dict(flags)]).encode())
            finally:
                os._exit(0)
        os.close(writing)
        kv.set("forked/a", 1)
        with open(reading) as said:
            assert json.load(said) == [1, {"a": 1}]
        os.waitpid(child, 0)


def test_a_value_that_is_not_json_is_decoded_as_get_decodes_it_with_one_warning(kv, served, caplog):
    served.put("/v1/kv/texts/form", b"true", Content_Type="application/x-www-form-urlencoded")
    kv.set("texts/flag", "off")
    with kv.follow("texts/", json=True) as flags:
        kv.set("texts/flag", "on")
        until(lambda: flags.get("flag") == kv.get("texts/flag") == "on", "it is told")
        assert flags.get("form") is True
    assert caplog.text.count("is not JSON") == caplog.text.count("'texts/flag'") == 1


@pytest.mark.parametrize("read", [len, dict, lambda keys: keys.get("a"), lambda keys: "a" in keys])
def test_an_async_follower_that_was_never_entered_raises_when_it_is_read(read):
    with pytest.raises(RuntimeError, match="async with"):
        read(AsyncClient(NOBODY).follow("flags/"))


@pytest.mark.parametrize("limit", [None, timedelta(seconds=30), float("inf")])
def test_a_time_out_may_be_none_or_a_timedelta(connect, served, limit):
    kv = connect(url_of(served), timeout=limit)
    kv.set("patient/a", 1)
    with kv.follow("patient/", wait=limit) as keys:
        assert values_of(keys) == {"a": 1}


def test_sys_exit_in_a_callback_is_logged_and_does_not_end_the_thread(served, caplog):
    kv = Client(url_of(served))
    with kv.follow("exiting/", on_change=lambda *_: sys.exit()) as keys:
        for value in (1, 2):
            kv.set("exiting/a", value)
            until(lambda value=value: keys.get("a") == value, "it is told")
    assert "on_change failed for 'a'" in caplog.text
