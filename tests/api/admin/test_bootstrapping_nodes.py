"""A node that may be missing data reports this in readiness checks, responses and backups."""

import socket
from collections.abc import Iterator
from itertools import chain, repeat
from pathlib import Path

import pytest

from kvgossip.replica.bootstrap.phases import Bootstrap
from kvgossip.terminal.exit_code import ExitCode
from tests.api.admin.command_line import Captured, run
from tests.api.admin.second_node import bootstrapping_node
from tests.api.server import RunningServer, disk_node, memory_node, serving
from tests.waiting import until


def test_bootstrapping_node_rejects_requests_with_reason(
    monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    with bootstrapping_node(monkeypatch) as (joiner, finish):
        for response in (
            joiner.get("/readyz"),
            joiner.get("/v1/kv/k"),
            joiner.put("/v1/kv/k", b"default", If_None_Match="*"),
            joiner.get("/v1/backup"),
        ):
            assert (response.status, response.problem) == (503, "not-ready")
            assert b"is still bootstrapping" in response.body
        status = joiner.get("/v1/status").json()
        assert (status["is_ready"], status["troubles"]) == (False, ["data-incomplete"])
        assert "no complete copy" in str(status["incomplete_because"])
        assert run(joiner, "status") == run(joiner, "status", "--local") == ExitCode.UNHEALTHY
        assert "bootstrapping" in capsys.readouterr().out
        until(lambda: joiner.node.replica.bootstrap.has_source)
        assert run(joiner, "declare-complete") == ExitCode.UNHEALTHY
        assert "in progress" in capsys.readouterr().err
        finish()
        until(lambda: joiner.get("/readyz").status == 200)
        assert joiner.put("/v1/kv/k", b"default", If_None_Match="*").status == 412
        assert joiner.get("/v1/kv/k").body == b"real"
        assert joiner.get("/v1/status").json()["incomplete_because"] is None
        assert run(joiner, "status") == ExitCode.OK


@pytest.mark.parametrize("command", [("backup",), ("export", "--to")], ids=["backup", "export"])
def test_failed_backup_of_incomplete_node_keeps_old_file(
    monkeypatch: pytest.MonkeyPatch, capsys: Captured, tmp_path: Path, command: tuple[str, ...]
) -> None:
    latest = tmp_path / "latest"
    latest.write_bytes(b"the good one")
    with bootstrapping_node(monkeypatch) as (joiner, finish):
        assert run(joiner, *command, latest) == ExitCode.UNHEALTHY
        assert "no complete copy" in capsys.readouterr().err
        assert latest.read_bytes() == b"the good one"
        finish()
        until(lambda: joiner.get("/readyz").status == 200)
        assert run(joiner, *command, latest) == ExitCode.OK
        assert latest.read_bytes() != b"the good one"
    assert [path.name for path in tmp_path.iterdir()] == ["latest"]


@pytest.mark.slow
@pytest.mark.parametrize("command", [("backup",), ("export", "--to")], ids=["backup", "export"])
def test_unjoined_node_serves_but_rejects_backups(
    alone: RunningServer, capsys: Captured, tmp_path: Path, command: tuple[str, ...]
) -> None:
    latest = tmp_path / "latest"
    latest.write_bytes(b"the good one")
    assert b"its seeds" in alone.get("/readyz").body
    assert run(alone, *command, latest) == ExitCode.UNHEALTHY
    assert "--allow-partial" in capsys.readouterr().err
    assert run(alone, "status", "--local") == ExitCode.OK
    assert latest.read_bytes() == b"the good one"


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["declare-complete", "join"])
def test_a_new_node_with_a_silent_seed_serves_only_after_an_operator_acts(remedy: str) -> None:
    with socket.socket() as silent, serving(memory_node()) as other:
        silent.bind(("127.0.0.1", 0))
        seed = f"127.0.0.1:{silent.getsockname()[1]}"
        with serving(memory_node("new", seeds=(seed,))) as new:
            until(lambda: b"kvgossip declare-complete" in new.get("/v1/kv/k").body)
            assert new.get("/v1/kv/k").status == new.get("/readyz").status == 503
            assert seed in str(new.get("/v1/status").json()["incomplete_because"])
            if remedy == "join":
                assert new.call("POST", f"/v1/cluster/join/{other.node.peer_bound}").status == 202
            else:
                assert run(new, "declare-complete") == ExitCode.OK
            until(lambda: new.get("/v1/kv/k").status == 404)


@pytest.fixture
def alone() -> Iterator[RunningServer]:
    """A node with one key that has reached none of its seeds."""
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        with serving(
            memory_node(seeds=(f"127.0.0.1:{silent.getsockname()[1]}",), wait_for_seeds=0)
        ) as server:
            assert server.put("/v1/kv/k", b"1").status == 201
            yield server


def test_a_node_that_reaches_no_seed_names_a_remedy_that_works(alone: RunningServer) -> None:
    until(lambda: b"kvgossip declare-complete" in alone.get("/v1/backup").body)
    assert "kvgossip declare-complete" in str(alone.get("/v1/status").json()["incomplete_because"])
    assert run(alone, "declare-complete") == ExitCode.OK
    assert alone.get("/v1/backup").status == 200


def test_allow_partial_exports_what_the_node_has(
    alone: RunningServer, capsys: Captured, tmp_path: Path
) -> None:
    assert run(alone, "export", "--allow-partial", "--to", tmp_path / "keys") == ExitCode.OK
    assert "may be partial" in capsys.readouterr().err
    with serving(memory_node()) as other:
        assert run(other, "import", tmp_path / "keys") == ExitCode.OK
        assert other.get("/v1/kv/k").body == b"1"


@pytest.mark.slow
def test_partial_backup_is_marked_and_rewind_requires_allow_partial(
    alone: RunningServer, capsys: Captured, tmp_path: Path
) -> None:
    file = tmp_path / "partial"
    assert run(alone, "backup", "--allow-partial", file) == ExitCode.OK
    assert "may be incomplete" in capsys.readouterr().err
    assert alone.node.replica.last_backup.taken_ms is None, "the alert about old backups must go on"
    for command in (("backup", "--verify", file), ("restore", file, "--into", tmp_path / "data")):
        assert run(alone, *command) == ExitCode.OK
        assert "its seeds" in capsys.readouterr().err
    alone.put("/v1/kv/lacking", b"2")
    assert run(alone, "restore", file, "--rollback", "--yes") == ExitCode.FAILURE
    assert "--allow-partial" in capsys.readouterr().err
    assert alone.get("/v1/kv/lacking").status == 200
    assert run(alone, "restore", file, "--rollback", "--yes", "--allow-partial") == ExitCode.OK
    assert (alone.get("/v1/kv/k").body, alone.get("/v1/kv/lacking").status) == (b"1", 404)


def test_allow_partial_does_not_mark_backup_of_complete_node(capsys: Captured, tmp_path: Path) -> None:
    with serving(memory_node()) as server:
        assert run(server, "backup", "--allow-partial", tmp_path / "whole") == ExitCode.OK
        assert run(server, "restore", tmp_path / "whole", "--rollback", "--yes") == ExitCode.OK
    assert not capsys.readouterr().err


def test_export_fails_if_node_becomes_incomplete(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    latest = tmp_path / "latest"
    latest.write_bytes(b"the good one")
    with serving(memory_node()) as server:
        server.put("/v1/kv/k", b"1")
        reasons = chain([None], repeat("has no complete copy"))
        monkeypatch.setattr(Bootstrap, "incomplete_reason", property(lambda _: next(reasons)))
        assert run(server, "export", "--to", latest) == ExitCode.UNHEALTHY
    assert latest.read_bytes() == b"the good one"


@pytest.mark.slow
def test_last_backup_metric_survives_restart(tmp_path: Path) -> None:
    def last_backup_s(server: RunningServer) -> float:
        (line,) = [
            line
            for line in server.get("/metrics").body.decode().splitlines()
            if line.startswith("kvgossip_last_backup_timestamp_seconds ")
        ]
        return float(line.split()[1])

    with serving(disk_node(tmp_path / "data")) as server:
        assert last_backup_s(server) == 0
        assert run(server, "backup", tmp_path / "one") == ExitCode.OK
        until(lambda: last_backup_s(server) > 0)
        taken_s = last_backup_s(server)
        assert abs(taken_s - server.node.now().wall_ms / 1_000) < 60
        server.put("/v1/kv/k", b"1")  # this commit persists the backup time
    with serving(disk_node(tmp_path / "data")) as server:
        assert last_backup_s(server) == taken_s


def test_ready_node_cannot_be_declared_complete_while_its_source_is_reachable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Bootstrap, "is_unready", False)  # as in an established cluster after a join
    with bootstrapping_node(monkeypatch) as (joiner, finish):
        replica = joiner.node.replica
        until(lambda: joiner.node.is_ready and replica.bootstrap.has_source)
        response = joiner.call("POST", "/v1/cluster/declare-complete")
        assert (response.status, response.problem) == (503, "incomplete")
        assert joiner.get("/v1/kv/missing").problem == "incomplete"
        finish()
        until(lambda: not replica.bootstrap.is_incomplete)
        assert joiner.call("POST", "/v1/cluster/declare-complete").json()["was_incomplete"] is False
