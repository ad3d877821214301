"""The manual's steps recover a lost cluster from a backup or a data directory of any age."""

import shutil
import socket
import time
import tomllib
from contextlib import ExitStack, contextmanager, suppress
from unittest.mock import patch

import pytest

from kvgossip.cli.main import main
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.node import Node
from kvgossip.runtime.settings import Settings
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import serving
from tests.cli.commands import run_at
from tests.runtime.nodes import LoopbackNode
from tests.suites import cases
from tests.waiting import DEADLINE_S, until

DAY_S = 86_400
REMEDY = "kvgossip declare-complete"
MAJORITY = f"copies=majority&max-wait={min(DEADLINE_S, 30):g}"


def address(server):
    return server.in_loop(lambda: server.node.peer)


def peers(server):
    """Return the state of each other member by its name."""
    members = server.get("/v1/cluster/members").json()["members"]
    return {each["name"]: each["state"] for each in members if each["name"] != server.node.settings.node}


def start_peer(running, name, seed):
    server = running.enter_context(serving(LoopbackNode(name, seeds=(address(seed),))))
    until(lambda: server.get("/v1/kv/kept").body == b"1", f"{name} has the data")
    until(lambda: peers(seed).get(name) == "alive", f"{name} is a member")
    return server


@contextmanager
def days_ago(days):
    """Set the wall clock back. Afterward, the clock of this process has no record of the step."""
    time_ns = time.time_ns
    with patch.dict(vars(read_now.__self__)), patch("time.time_ns", lambda: time_ns() - days * DAY_S * 10**9):
        yield


@contextmanager
def lost_cluster(directory, days):
    """Leave ``backup`` and the data directory ``old`` behind, and yield the addresses of the lost nodes.

    In that data directory, one peer is running and the other has stopped.
    """
    with days_ago(days), ExitStack() as outliving, ExitStack() as running:
        first = running.enter_context(serving(LoopbackNode("old1", data_dir=directory / "old")))
        for target in ("kept", "deleted", "expired?ttl=3600"):
            assert first.put(f"/v1/kv/{target}", b"1").status == 201
        assert first.call("DELETE", "/v1/kv/deleted").status == 204
        servers = [first, start_peer(outliving, "old2", first), start_peer(running, "old3", first)]
        addresses = tuple(map(address, servers))
        assert run_at(first, "backup", directory / "backup") == ExitCode.OK
    with ExitStack() as reserved:  # so that no node of another test gets these ports
        for lost in addresses:
            silent = reserved.enter_context(socket.socket())
            silent.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            with suppress(OSError):  # an outgoing connection may hold it
                silent.bind(("127.0.0.1", int(lost.rpartition(":")[2])))
        yield addresses


def restore(directory):
    assert main(["restore", str(directory / "backup"), "--into", str(directory / "new")]) == ExitCode.OK


@pytest.mark.slow
@pytest.mark.parametrize("has_seeds", [True, False], ids=["seeds", "no-seeds"])
@cases("days", [1, 30, 730], ci=1)
@pytest.mark.parametrize("source", ["backup", "directory"])
def test_the_manual_recovers_a_lost_cluster(tmp_path, source, days, has_seeds):
    with lost_cluster(tmp_path, days) as seeds, ExitStack() as running:
        if source == "backup":
            restore(tmp_path)
        else:
            shutil.copytree(tmp_path / "old", tmp_path / "new")
        node = LoopbackNode("new1", data_dir=tmp_path / "new", seeds=seeds if has_seeds else ())
        first = running.enter_context(serving(node))
        until(lambda: not {"alive", "suspect"} & {*peers(first).values()}, "the old nodes are down")
        assert run_at(first, "declare-complete") == ExitCode.OK
        assert run_at(first, "forget", "--all-down") == ExitCode.OK
        for name, state in peers(first).items():
            if state == "left":
                assert run_at(first, "forget", name) == ExitCode.OK
        servers = [first, start_peer(running, "new2", first), start_peer(running, "new3", first)]

        assert set(peers(first)) == {"new2", "new3"}
        assert first.put(f"/v1/kv/added?{MAJORITY}", b"2").status == 201
        for server in servers:
            until(lambda server=server: server.get("/v1/kv/added").body == b"2", "the write has replicated")
            statuses = [server.get(f"/v1/kv/{key}").status for key in ("kept", "deleted", "expired")]
            assert statuses == [200, 404, 404]
            until(lambda server=server: run_at(server, "status") == ExitCode.OK, "the node is healthy")
        assert run_at(first, "backup", tmp_path / "next") == ExitCode.OK


@pytest.mark.slow
def test_an_old_backup_with_silent_seeds_names_its_remedy_everywhere(tmp_path, capsys):
    with lost_cluster(tmp_path, 8) as seeds:
        restore(tmp_path)
        with serving(LoopbackNode("new1", data_dir=tmp_path / "new", seeds=seeds)) as server:
            until(lambda: REMEDY in server.node.lines.getvalue(), "the log names the remedy")
            for target in ("/readyz", "/v1/kv/kept", "/v1/backup"):
                response = server.get(target)
                assert response.status == 503
                assert REMEDY in response.json()["detail"]
            assert REMEDY in capsys.readouterr().out, "restore names it"
            assert run_at(server, "status") == ExitCode.UNHEALTHY
            assert REMEDY in capsys.readouterr().out
            assert run_at(server, "declare-complete") == ExitCode.OK
            assert server.get("/v1/kv/kept").body == b"1"
            assert REMEDY.encode() not in server.get("/v1/status").body


@cases("flags", [(), ("--new-cluster", "trial")], quick=1)
@pytest.mark.parametrize(("profile", "earlier"), [("wan", "lan"), ("lan", "wan")])
def test_a_restored_directory_has_the_profile_of_the_backup(tmp_path, capsys, flags, profile, earlier):
    settings = Settings(listen="127.0.0.1:0", peer_listen="127.0.0.1:0")
    with serving(Node(settings, profile=profile)) as server:
        assert run_at(server, "backup", tmp_path / "backup") == ExitCode.OK
    (new := tmp_path / "new").mkdir()
    (new / "settings.toml").write_text(f'profile = "{earlier}"\nlisten = "127.0.0.1:1"')
    assert main(["restore", str(tmp_path / "backup"), "--into", str(new), *flags]) == ExitCode.OK
    capsys.readouterr()
    assert main(["serve", "--data-dir", str(new), "--print-config"]) == ExitCode.OK
    config = tomllib.loads(capsys.readouterr().out)
    assert (config["profile"], config["listen"]) == (profile, "127.0.0.1:1")


def test_a_restore_names_no_forgotten_member(tmp_path, capsys):
    with serving(LoopbackNode("head")) as head:
        assert head.put("/v1/kv/kept", b"1").status == 201
        with ExitStack() as running:
            start_peer(running, "stolen", head)
        until(lambda: run_at(head, "forget", "stolen") == ExitCode.OK, "the member is forgotten")
        assert run_at(head, "backup", tmp_path / "backup") == ExitCode.OK
    capsys.readouterr()
    restore(tmp_path)
    announcement = capsys.readouterr().err
    assert "connect to head (" in announcement
    assert "stolen" not in announcement
