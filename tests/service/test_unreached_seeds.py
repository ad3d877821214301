"""Two new nodes that have reached each other, but never the seed at the old site."""

import socket
from contextlib import closing, contextmanager
from dataclasses import replace

import pytest

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon
from kvgossip.model.tokens.watch_token import WatchToken, encode_token
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.watch.file_sync import MANIFEST, DirectoryMirror
from tests.api.admin.command_line import run
from tests.api.server import memory_node, serving
from tests.waiting import until

OLD_WRITES = NodeClock({7: ((1, 5),)})


@contextmanager
def new_site():
    with socket.socket() as silent, serving(memory_node("n1")) as n1:
        silent.bind(("127.0.0.1", 0))
        seeds = (str(n1.node.peer_bound), f"127.0.0.1:{silent.getsockname()[1]}")
        with serving(memory_node("n2", seeds=seeds)) as n2:
            node = n2.node
            until(lambda: node.is_ready and node.has_joined and not node.why_incomplete, "the node serves")
            yield n2


@pytest.fixture(scope="module")
def site():
    with new_site() as server:
        yield server


@pytest.mark.parametrize("command", ["backup", "export --to"])
def test_saving_succeeds_and_names_the_seed(site, command, tmp_path, capsys):
    assert run(site, *command.split(), tmp_path / "saved") == 0
    assert f"never reached seed {site.node.settings.seeds[1]} " in capsys.readouterr().err


def test_mirroring_names_the_seed_once(site, tmp_path, capsys, monkeypatch):
    def deliver_and_stop(consumer, *_, **options):
        for name in ("present", "mark"):
            consumer.handle_event({"event": name})
        raise CommandError("stopped")

    monkeypatch.setattr("kvgossip.tools.watch.consumer.run_consumer", deliver_and_stop)
    run(site, "watch", "--files", tmp_path)
    assert capsys.readouterr().err.count(f"never reached seed {site.node.settings.seeds[1]} ") == 1


def test_a_restarted_mirror_keeps_files_until_their_keys_are_deleted(site, tmp_path, capsys, monkeypatch):
    def deliver_and_stop(consumer, *_, **options):
        consumer.handle_event({"event": "present"})
        consumer.handle_event({"event": "delete", "key": "deleted"})
        consumer.handle_event({"event": "put", "key": "resent", "value": "new"})
        consumer.handle_event({"event": "reset"})
        consumer.handle_event({"event": "present"})
        raise CommandError("stopped")

    with closing(DirectoryMirror(tmp_path, "kv keys that begin with ''")) as earlier_run:
        for name in ("unknown", "deleted", "resent"):
            earlier_run.put(name, b"old")
    monkeypatch.setattr("kvgossip.tools.watch.consumer.run_consumer", deliver_and_stop)
    run(site, "watch", "--files", tmp_path)
    assert {path.name for path in tmp_path.iterdir()} == {MANIFEST, "unknown"}
    assert "kept 3 files" in capsys.readouterr().err


def resume(server, clock=OLD_WRITES, horizon=INITIAL_HORIZON):
    token = encode_token(server.node.secret, WatchToken(0, clock, 0), horizon)
    return server.get(f"/v1/kv?watch&wait=0&token={token}")


@pytest.mark.parametrize(
    "horizon", [INITIAL_HORIZON, GcHorizon(9, OLD_WRITES)], ids=["before GC", "after GC"]
)
def test_a_watch_from_the_old_site_is_not_reset(site, horizon):
    response = resume(site, horizon=horizon)
    assert (response.status, response.problem) == (503, "incomplete")
    assert "kvgossip declare-complete" in response.json()["detail"]


def test_a_dead_seed_does_not_block_the_watches_of_the_same_cluster(site, monkeypatch):
    site.put("/v1/kv/k", b"v")
    clock = site.node.replica.group_commit.committed_clock
    for seen in (NodeClock(), clock, clock.join(OLD_WRITES)):
        assert resume(site, seen).status == 200
    monkeypatch.setattr(site.node.replica.horizon_state, "effective", GcHorizon(20, clock))
    assert resume(site, clock, GcHorizon(9, clock)).status == 200


def test_serve_incomplete_allows_the_reset(site, monkeypatch):
    monkeypatch.setattr(site.node, "settings", replace(site.node.settings, serve_incomplete=True))
    assert resume(site).status == 200


def test_declare_complete_allows_the_reset(capsys):
    with new_site() as site:
        assert run(site, "declare-complete") == 0
        assert "no longer wait" in capsys.readouterr().out
        assert resume(site).status == 200
