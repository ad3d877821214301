"""A node that is catching up fails ``/readyz``, but commands and clients keep working with it."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvgossip
from kvgossip.errors import INCOMPLETE_DATA_PREFIX, READ_ONLY_PREFIX, UNREACHED_SEEDS_WARNING
from kvgossip.model.health import HealthProblem
from kvgossip.model.permissions import Action
from kvgossip.replica.bootstrap.catch_up import CatchUp
from kvgossip.replica.writes.admission import Admission
from kvgossip.runtime.node import Node
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.guards import check_complete
from tests.api.server import RunningServer, memory_node, serving, url_of
from tests.cli.in_process import run_in_process
from tests.waiting import DEADLINE_S


def url(*servers: RunningServer) -> str:
    return ",".join(url_of(server) for server in servers)


@pytest.fixture
def behind(monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningServer]:
    # A node that responds slowly must not be skipped.
    monkeypatch.setattr("kvgossip.client.http.failover.FAILOVER_TIMEOUT_S", DEADLINE_S)
    with serving(memory_node("behind")) as server:
        cause = property(
            lambda each: HealthProblem.CATCHING_UP if each is server.node.replica.catch_up else None
        )
        monkeypatch.setattr(CatchUp, "cause", cause)
        server.put("/v1/kv/app/a", b"1")
        yield server


def test_readiness_fails_while_the_node_serves(behind: RunningServer) -> None:
    response = behind.get("/readyz")
    assert (response.status, response.problem, response.json()["warnings"]) == (503, "catching-up", [])
    assert behind.get("/v1/kv/app/a").body == b"1"
    status = json.loads(behind.get("/v1/status").body)
    assert (status["is_ready"], status["troubles"]) == (True, [])
    (finding,) = status["health"]
    assert finding["problem"] == "catching-up"
    assert finding["reactions"] == ["fails-readiness", "declines-sentinel", "moves-followers"]


def test_commands_work(behind: RunningServer, tmp_path: Path) -> None:
    (tmp_path / "x.env").write_text("b=2")
    commands = [("status",), ("status", "--local"), ("export",), ("backup", tmp_path / "backup")]
    commands.append(("apply", tmp_path / "x.env", "--prefix", "app/"))
    for command in commands:
        done = run_in_process(*command, "--url", url(behind))
        assert done.returncode == ExitCode.OK, (command, done.stderr)
    assert behind.get("/v1/kv/app/b").body == b"2"


def test_status_and_check_show_it(behind: RunningServer) -> None:
    for command in ("status", "check"):
        assert "catching up" in run_in_process(command, "--url", url(behind)).stdout


def test_the_anonymous_health_check_passes_unless_writes_fail(
    behind: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reject(*_: object) -> None:
        raise CommandError("a token is required", ExitCode.USAGE)

    monkeypatch.setattr(Client, "request_json", reject)
    assert run_in_process("status", "--local", "--url", url(behind)).returncode == ExitCode.OK
    monkeypatch.setattr(Admission, "read_only_reason", "the disk failed")
    assert run_in_process("status", "--local", "--url", url(behind)).returncode == ExitCode.UNHEALTHY


def test_warnings_still_reach_commands(behind: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Node, "unreached_seeds", lambda node: ["seed:7701"])
    assert UNREACHED_SEEDS_WARNING.encode() in behind.get("/readyz").body
    assert "seed seed:7701" in run_in_process("export", "--url", url(behind)).stderr
    monkeypatch.setattr(Admission, "read_only_reason", "the disk failed")
    check_complete(Client(url(behind)), Action.READ)
    with pytest.raises(CommandError, match=READ_ONLY_PREFIX):
        check_complete(Client(url(behind)), Action.WRITE)
    monkeypatch.setattr(Node, "why_incomplete", "has not reached its seeds")
    done = run_in_process("export", "--url", url(behind))
    assert done.returncode == ExitCode.UNHEALTHY
    assert f"{INCOMPLETE_DATA_PREFIX}has not reached its seeds;" in done.stderr


def test_a_range_delete_prefers_a_ready_node(behind: RunningServer, server: RunningServer) -> None:
    server.put("/v1/kv/app/a", b"1")
    with kvgossip.Client(url(behind, server)) as client:
        client.delete_prefix("app/")
    assert (behind.get("/v1/kv/app/a").status, server.get("/v1/kv/app/a").status) == (200, 404)


@pytest.mark.parametrize("is_first", [True, False])
def test_a_range_delete_settles_for_a_node_that_is_catching_up(
    behind: RunningServer, server: RunningServer, monkeypatch: pytest.MonkeyPatch, is_first: bool
) -> None:
    monkeypatch.setattr(Node, "is_ready", property(lambda node: node is behind.node))
    with kvgossip.Client(url(behind, server) if is_first else url(server, behind)) as client:
        client.delete_prefix("app/")
    assert behind.get("/v1/kv/app/a").status == 404


def test_a_node_that_is_catching_up_is_preferred_to_one_that_may_lack_data(
    behind: RunningServer, server: RunningServer, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    reason = property(lambda node: "has not reached its seeds" if node is server.node else None)
    monkeypatch.setattr(Node, "why_incomplete", reason)
    done = run_in_process("export", "--to", tmp_path / "keys", "--url", url(behind, server))
    assert (done.returncode, "app/a" in (tmp_path / "keys").read_text()) == (ExitCode.OK, True)


def test_an_export_warns_unless_it_reads_from_a_ready_node(
    behind: RunningServer, server: RunningServer
) -> None:
    assert "is catching up" in run_in_process("export", "--url", url(behind)).stderr
    assert "is catching up" not in run_in_process("export", "--url", url(behind, server)).stderr


def test_run_once_prefers_a_ready_node_and_otherwise_warns(
    behind: RunningServer, server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def show(executable: str, words: list[str], environment: dict[bytes, bytes]) -> None:
        print(environment[b"a"].decode())
        raise SystemExit(0)

    monkeypatch.setattr("kvgossip.cli.watch.run._exec", show)
    server.put("/v1/kv/app/a", b"2")
    done = run_in_process("run", "--once", "--prefix", "app/", "--url", url(behind, server), "--", "true")
    assert (done.stdout, done.stderr) == ("2\n", "")
    done = run_in_process("run", "--once", "--prefix", "app/", "--url", url(behind), "--", "true")
    assert done.stdout == "1\n"
    assert "is catching up" in done.stderr
