"""``kvgossip trace`` and ``--replicas``: which nodes have a write."""

import json

import pytest

from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer
from tests.cli.commands import Captured, Run
from tests.service.three_nodes import lose_acknowledgments


def test_the_last_write_of_a_key_is_traced(run: Run, server: RunningServer, capfd: Captured) -> None:
    assert run("set", "trace/a", "1") == ExitCode.OK
    assert run("trace", "trace/a") == ExitCode.OK
    dot = server.get("/v1/kv/trace/a").headers["kv-dot"]
    header, row = capfd.readouterr().out.splitlines()
    assert header.split()[:2] == ["WRITE", "NODE"]
    assert row.split() == [dot, "n1", "–", "alive", "yes"]
    assert run("trace", "trace/a", "-o", "json") == ExitCode.OK
    [write] = json.loads(capfd.readouterr().out)["writes"]
    assert (write["dot"], write["copies"]) == (dot, 1)


def test_each_sibling_is_traced_and_a_deleted_key_too(
    run: Run, server: RunningServer, capfd: Captured
) -> None:
    for value in (b"1", b"2"):
        server.put("/v1/mv/trace/m", value)
    assert run("trace", "--mv", "trace/m", "-o", "plain") == ExitCode.OK
    assert len(capfd.readouterr().out.splitlines()) == 2
    run("set", "trace/gone", "1")
    run("delete", "trace/gone")
    assert run("trace", "trace/gone") == ExitCode.OK


def test_trace_of_an_unknown_key_is_not_found(run: Run, capfd: Captured) -> None:
    assert run("trace", "trace/never") == ExitCode.NOT_FOUND
    assert "no value" in capfd.readouterr().err


def test_unmet_copies_goal_reports_the_replica_count(
    run: Run, server: RunningServer, capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run("set", "trace/b", "1", "--replicas", "1") == ExitCode.OK
    assert capfd.readouterr().err == ""
    for unreachable in ("2", "zone:far"):
        assert run("set", "trace/b", "3", "--replicas", unreachable) == ExitCode.UNHEALTHY
        assert "nothing was stored" in capfd.readouterr().err
    lose_acknowledgments(server, monkeypatch)
    assert run("set", "trace/b", "2", "--replicas", "1", "--ttl", "90s") == ExitCode.UNDER_REPLICATED
    assert "1 of 1 nodes" in capfd.readouterr().err
    assert server.get("/v1/kv/trace/b").body == b"2"
    assert run("incr", "trace/n", "5", "--replicas", "1") == ExitCode.UNDER_REPLICATED
    assert capfd.readouterr().out == "5\n"
    for wrong in ("some", "0", "zone:"):
        assert run("set", "trace/b", "3", "--replicas", wrong) == ExitCode.USAGE
        assert "majority" in capfd.readouterr().err
