"""A node that may lack data says so: to load balancers, to clients, and to whoever takes a backup."""

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import chain, repeat
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.node.lifecycle.bootstrap import Bootstrap
from tests.api.admin.test_backup import until
from tests.api.server import Served, disk_node, memory_node, serving

Captured = pytest.CaptureFixture[str]


def run(served: Served, *argv: object) -> int:
    return main([*map(str, argv), "--url", f"http://127.0.0.1:{served.port}"])


@contextmanager
def copying(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Served, Callable[[], None]]]:
    """An empty node beside one with data, and what lets its copy become complete."""
    handle_equal, is_held = Bootstrap.handle_equal, [True]

    def held(catching_up: Bootstrap, peer: Address, at_ms: int) -> None:
        if not is_held:
            handle_equal(catching_up, peer, at_ms)

    monkeypatch.setattr(Bootstrap, "handle_equal", held)
    with serving(memory_node("n1")) as one:
        one.put("/v1/kv/k", b"real")
        seed = one.node.replica.members(one.node.now())[0].member.peer
        with serving(memory_node("n2", seeds=(seed,), tuning=Tuning(exchange_interval_ms=200))) as two:
            yield two, is_held.clear


def test_a_node_that_copies_serves_nobody_and_says_why(
    monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    with copying(monkeypatch) as (two, finish):
        for answer in (
            two.get("/readyz"),
            two.get("/v1/kv/k"),
            two.put("/v1/kv/k", b"default", If_None_Match="*"),
            two.get("/v1/backup"),
        ):
            assert (answer.status, answer.problem) == (503, "not-ready")
            assert b"is still bootstrapping" in answer.body
        shown = two.get("/v1/status").json()
        assert (shown["is_ready"], shown["troubles"]) == (False, ["data-incomplete"])
        assert "no complete copy" in str(shown["incomplete_because"])
        assert run(two, "status") == run(two, "status", "--local") == ExitCode.UNHEALTHY
        assert "it is still bootstrapping" in capsys.readouterr().out
        finish()
        until(lambda: two.get("/readyz").status == 200)
        assert two.put("/v1/kv/k", b"default", If_None_Match="*").status == 412
        assert two.get("/v1/kv/k").body == b"real"
        assert two.get("/v1/status").json()["incomplete_because"] is None
        assert run(two, "status") == ExitCode.OK


@pytest.mark.parametrize("command", [("backup",), ("export", "--to")], ids=["backup", "export"])
def test_what_a_node_that_is_not_whole_would_save_leaves_the_old_file(
    monkeypatch: pytest.MonkeyPatch, capsys: Captured, tmp_path: Path, command: tuple[str, ...]
) -> None:
    latest = tmp_path / "latest"
    latest.write_bytes(b"the good one")
    with copying(monkeypatch) as (two, finish):
        assert run(two, *command, latest) == ExitCode.UNHEALTHY
        assert "no complete copy" in capsys.readouterr().err
        assert latest.read_bytes() == b"the good one"
        finish()
        until(lambda: two.get("/readyz").status == 200)
        assert run(two, *command, latest) == ExitCode.OK
        assert latest.read_bytes() != b"the good one"
    assert [path.name for path in tmp_path.iterdir()] == ["latest"]


@pytest.mark.parametrize("command", [("backup",), ("export", "--to")], ids=["backup", "export"])
def test_a_node_that_has_not_joined_serves_and_saves_nothing(
    capsys: Captured, tmp_path: Path, command: tuple[str, ...]
) -> None:
    latest = tmp_path / "latest"
    latest.write_bytes(b"the good one")
    with socket.socket() as silent:  # bound, so that the port is this test's own, and not listening
        silent.bind(("127.0.0.1", 0))
        seed = f"127.0.0.1:{silent.getsockname()[1]}"
        check_alone(seed, capsys, latest, command)
    assert latest.read_bytes() == b"the good one"


def check_alone(seed: str, capsys: Captured, latest: Path, command: tuple[str, ...]) -> None:
    with serving(memory_node(seeds=(seed,))) as alone:
        assert alone.put("/v1/kv/k", b"1").status == 201
        assert (
            b"this node may lack data: it has not yet reached any of its seeds" in alone.get("/readyz").body
        )
        assert run(alone, *command, latest) == ExitCode.UNHEALTHY
        said = capsys.readouterr().err
        assert "any of its seeds" in said
        assert "--allow-partial" in said
        assert run(alone, "status", "--local") == ExitCode.OK


@pytest.fixture
def alone() -> Iterator[Served]:
    """A node with one key that has reached none of its seeds."""
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        with serving(memory_node(seeds=(f"127.0.0.1:{silent.getsockname()[1]}",))) as served:
            assert served.put("/v1/kv/k", b"1").status == 201
            yield served


def test_allow_partial_exports_what_the_node_has(alone: Served, capsys: Captured, tmp_path: Path) -> None:
    assert run(alone, "export", "--allow-partial", "--to", tmp_path / "keys") == ExitCode.OK
    assert "may be partial" in capsys.readouterr().err
    with serving(memory_node()) as other:
        assert run(other, "import", tmp_path / "keys") == ExitCode.OK
        assert other.get("/v1/kv/k").body == b"1"


def test_a_partial_backup_says_so_and_a_rewind_to_it_needs_consent(
    alone: Served, capsys: Captured, tmp_path: Path
) -> None:
    file = tmp_path / "partial"
    assert run(alone, "backup", "--allow-partial", file) == ExitCode.OK
    assert "may be incomplete" in capsys.readouterr().err
    assert alone.node.replica.last_backup_ms is None, "the alert about old backups must go on"
    for command in (("backup", "--verify", file), ("restore", file, "--into", tmp_path / "data")):
        assert run(alone, *command) == ExitCode.OK
        assert "any of its seeds" in capsys.readouterr().err
    alone.put("/v1/kv/lacking", b"2")
    assert run(alone, "restore", file, "--rewind") == ExitCode.FAILURE
    assert "--allow-partial" in capsys.readouterr().err
    assert alone.get("/v1/kv/lacking").status == 200
    assert run(alone, "restore", file, "--rewind", "--allow-partial") == ExitCode.OK
    assert (alone.get("/v1/kv/k").body, alone.get("/v1/kv/lacking").status) == (b"1", 404)


def test_allow_partial_does_not_mark_the_backup_of_a_whole_node(capsys: Captured, tmp_path: Path) -> None:
    with serving(memory_node()) as served:
        assert run(served, "backup", "--allow-partial", tmp_path / "whole") == ExitCode.OK
        assert run(served, "restore", tmp_path / "whole", "--rewind") == ExitCode.OK
    assert not capsys.readouterr().err


def test_an_export_that_ends_at_a_node_that_is_not_whole_any_more_is_not_whole(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    latest = tmp_path / "latest"
    latest.write_bytes(b"the good one")
    with serving(memory_node()) as served:
        served.put("/v1/kv/k", b"1")
        said = chain([None], repeat("has no complete copy"))
        monkeypatch.setattr(Bootstrap, "why_incomplete", property(lambda _: next(said)))
        assert run(served, "export", "--to", latest) == ExitCode.UNHEALTHY
    assert latest.read_bytes() == b"the good one"


def test_a_metric_tells_of_the_last_good_backup_also_after_a_restart(tmp_path: Path) -> None:
    def told(served: Served) -> float:
        (line,) = [
            line
            for line in served.get("/metrics").body.decode().splitlines()
            if line.startswith("kvgossip_last_backup_timestamp_seconds ")
        ]
        return float(line.split()[1])

    with serving(disk_node(tmp_path / "data")) as served:
        assert told(served) == 0
        assert run(served, "backup", tmp_path / "one") == ExitCode.OK
        until(lambda: told(served) > 0)
        taken_s = told(served)
        assert abs(taken_s - served.node.now().wall_ms / 1_000) < 60
        served.put("/v1/kv/k", b"1")  # its commit brings the record to the disk
    with serving(disk_node(tmp_path / "data")) as served:
        assert told(served) == taken_s
