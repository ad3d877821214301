"""``kvgossip watch --files`` lets only the cluster that a file came from delete it."""

import json
import os
from contextlib import ExitStack

import pytest

from kvgossip.cli.main import main
from kvgossip.client.following import subscription
from kvgossip.replica.watches import cursor
from kvgossip.tools.remote.client import Client
from kvgossip.tools.watch import event_stream
from kvgossip.tools.watch.file_origin import OriginTracker
from kvgossip.tools.watch.file_sync import MANIFEST
from tests.api.server import disk_node, memory_node, serving, url_of
from tests.security.accounts import token, write_accounts
from tests.tools.watch.directory import SOURCE, names
from tests.waiting import until

pytestmark = pytest.mark.slow

ADMIN = {"Authorization": "Bearer admin"}


def put(server, *keys, value=b"1"):
    for key in keys:
        assert server.call("PUT", f"/v1/kv/a/{key}", value, ADMIN).status < 300


def delete(server, *keys):
    for key in keys:
        assert server.call("DELETE", f"/v1/kv/a/{key}", None, ADMIN).status < 500


@pytest.fixture
def start():
    with ExitStack() as stack:
        yield lambda node=None: stack.enter_context(serving(node or memory_node()))


@pytest.fixture
def files(tmp_path):
    return tmp_path / "files"


@pytest.fixture
def watch(files, monkeypatch):
    """Run a watch until it has caught up. Each of ``then`` is called in turn, and followed by an event."""
    monkeypatch.setattr(cursor, "CATCH_UP_MS_MAX", 10)
    monkeypatch.setattr(subscription, "DELAY_S_MAX", 0.0)

    def run(*servers, flags=(), then=()):
        def consume(sync, nodes, handlers, **_):
            [target] = handlers
            events = event_stream.follow(Client(nodes), target, is_copied=True)
            for action, awaited in [(lambda: None, "present"), *then]:
                action()
                for event in events:
                    kind = event["event"]
                    sync.handle_event(event)
                    if kind == awaited:
                        break
            events.close()
            sync._files.close()
            raise SystemExit

        monkeypatch.setattr("kvgossip.tools.watch.consumer.run_consumer", consume)
        with pytest.raises(SystemExit):
            main(["watch", "a/", "--files", str(files), "--url", ",".join(map(url_of, servers)), *flags])
        return names(files)

    return run


def as_written_by_0_5_0(files):
    lines = [{"source": SOURCE}, *({"file": name} for name in names(files))]
    (files / MANIFEST).write_text("".join(f"{json.dumps(line)}\n" for line in lines))


@pytest.mark.parametrize("is_old_manifest", [False, True])
def test_a_restart_at_another_cluster_deletes_nothing(start, watch, files, capsys, is_old_manifest):
    home, other = start(), start()
    put(home, "x", "y", "z")
    watch(home)
    if is_old_manifest:
        as_written_by_0_5_0(files)
    assert watch(other) == ["x", "y", "z"]
    assert "kept 3 files" in (errors := capsys.readouterr().err)
    assert "--accept-source" in errors
    put(other, "new")
    then = [(lambda: delete(other, "x"), "delete"), (lambda: delete(other, "new"), "delete")]
    assert watch(other, then=then) == ["x", "y", "z"]
    delete(home, "x")
    assert watch(home) == ["y", "z"]


def test_two_clusters_whose_ids_a_proxy_drops_are_not_taken_for_one(start, watch, monkeypatch):
    identify = OriginTracker._identify
    monkeypatch.setattr(OriginTracker, "_identify", lambda self, _, **rest: identify(self, "", **rest))
    home, other = start(), start()
    put(home, "x")
    watch(home)
    assert watch(other) == ["x"]


def test_accept_source_moves_the_directory_to_another_cluster(start, watch):
    home, other, third = start(), start(), start()
    put(home, "x")
    watch(home)
    then = [(lambda: put(other, "new"), "put")]
    assert watch(other, flags=["--accept-source"], then=then) == ["new"]
    assert watch(home) == watch(third) == ["new", "x"]


def test_a_failover_to_another_cluster_deletes_nothing(start, watch):
    other = start()
    put(other, "x", "new")
    with ExitStack() as stack:
        home = stack.enter_context(serving(memory_node()))
        put(home, "x", "y")
        assert watch(home, other, then=[(stack.close, "present")]) == ["new", "x", "y"]


@pytest.mark.parametrize("is_secret_changed", [False, True])
def test_a_read_only_account_recognizes_its_cluster(start, watch, tmp_path, monkeypatch, is_secret_changed):
    write_accounts(tmp_path / "accounts", admin=[token("admin"), "write"], reader=[token("reader"), "read"])
    monkeypatch.setenv("KVGOSSIP_TOKEN", "reader")
    home, other = (start(memory_node(accounts=tmp_path / "accounts")) for _ in range(2))
    put(home, "x", "y")
    watch(home)
    assert watch(other) == ["x", "y"]
    if is_secret_changed:  # which invalidates the token, and leaves only the unchanged key as evidence
        manifest = tmp_path / "files" / MANIFEST
        manifest.write_text(manifest.read_text().replace('"token": "', '"token": "AAAA'))
    delete(home, *("x" if is_secret_changed else "xy"))
    assert watch(home) == (["y"] if is_secret_changed else [])


@pytest.mark.parametrize("deleted", ["x", "xy"])
def test_a_cluster_that_lost_its_id_in_a_merge_still_deletes(start, watch, deleted):
    older, home = start(), start(memory_node("n2"))
    put(older, "new")
    put(home, "x", "y")
    watch(home)
    own_id = home.get("/v1/status").json()["cluster_id"]
    assert main(["join", str(older.node.peer_bound), "--url", url_of(home)]) == 0
    until(lambda: older.get("/v1/kv/a/y").status == home.get("/v1/kv/a/new").status == 200, "they merged")
    until(lambda: home.get("/readyz").body == b"ok\n", "the copy is complete")
    assert home.get("/v1/status").json()["cluster_id"] != own_id
    delete(home, *deleted)
    assert watch(home) == sorted({"new", "x", "y"} - set(deleted))


def test_a_restored_cluster_deletes_what_its_backup_lacks(start, watch, tmp_path, monkeypatch):
    monkeypatch.setattr(OriginTracker, "_query", lambda *_: {})  # the stream itself names the cluster
    with serving(memory_node()) as home:
        put(home, "x")
        assert main(["backup", str(tmp_path / "backup"), "--url", url_of(home)]) == 0
        put(home, "x", "y", value=b"2")
        watch(home)
    assert main(["restore", str(tmp_path / "backup"), "--into", str(tmp_path / "data")]) == 0
    restored = start(disk_node(tmp_path / "data"))
    # The node that made the backup had another address, so it might still be running.
    until(
        lambda: restored.call("POST", "/v1/cluster/declare-complete").status < 300, "it is declared complete"
    )
    until(lambda: restored.node.is_ready, "it is ready")
    assert watch(restored) == ["x"]


@pytest.mark.parametrize(
    ("age_s", "other_values"),
    [(60, {"x": b"1"}), (-60, {"x": b"1", "y": b"2"}), (-60, {"x": b"1", "unknown": b"1"})],
    ids=["equal value written later", "older key differs", "older key has no file"],
)
def test_an_equal_value_alone_does_not_identify_an_old_directory(start, watch, files, age_s, other_values):
    home, other = start(), start()
    put(home, "x", "y", "z")
    watch(home)
    as_written_by_0_5_0(files)
    for key, value in other_values.items():
        put(other, key, value=value)
    for path in files.iterdir():
        os.utime(path, (path.stat().st_mtime - age_s,) * 2)
    assert "z" in watch(other)
