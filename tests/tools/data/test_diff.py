"""``kvgossip diff``: which keys differ between two nodes, or a node and an export."""

import json
import socket
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvgossip.cli.main import main
from kvgossip.model.ids import Kind
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.data import diff_engine
from tests.api.server import RunningServer, url_of
from tests.cli.commands import Captured, exit_code
from tests.node_fixtures import server_per_test
from tests.tools.data.contents import fill

server = server_per_test


other = server_per_test
"""A second node in a separate cluster."""


@pytest.fixture(autouse=True)
def before_recheck(monkeypatch: pytest.MonkeyPatch) -> list[Callable[[], object]]:
    """Callbacks that run before each recheck, in place of the delay."""
    events: list[Callable[[], object]] = []
    sleep = SimpleNamespace(sleep=lambda _: [event() for event in events])
    monkeypatch.setattr(diff_engine, "time", sleep)
    return events


def diff(*argv: object) -> int:
    return exit_code("diff", *(url_of(word) if isinstance(word, RunningServer) else word for word in argv))


def test_keys_that_differ_are_printed_in_order(
    server: RunningServer, other: RunningServer, capsys: Captured
) -> None:
    fill(server)
    fill(other)
    server.put("/v1/kv/mine", b"1")
    other.put("/v1/kv/theirs", b"1")
    other.put("/v1/kv/flags/a", b"2", Content_Type="text/plain")
    other.put("/v1/kv/flags/b", b"2", Content_Type="text/plain")
    other.put("/v1/mv/one", b"2")
    server.call("DELETE", "/v1/kv/session")
    assert diff(server, other) == ExitCode.CONFLICT
    out, err = capsys.readouterr()
    assert out.splitlines() == [
        "differs\tkv\tflags/a",
        "differs\tkv\tflags/b",
        "only-A\tkv\tmine",
        "only-B\tkv\tsession",
        "only-B\tkv\ttheirs",
        "differs\tmv\tone",
    ]
    assert err == "6 keys differ, 1 is the same\n"


@pytest.mark.slow
def test_key_names_are_escaped_unambiguously(
    server: RunningServer, other: RunningServer, capsys: Captured
) -> None:
    server.put("/v1/kv/a%0Ab", b"1")
    server.put("/v1/kv/a%5Cnb", b"1")
    assert diff(server, other) == ExitCode.CONFLICT
    assert capsys.readouterr().out.splitlines() == [r"only-A	kv	a\nb", r"only-A	kv	a\\nb"]


def test_equal_etags_avoid_reading_values(
    server: RunningServer, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:

    fill(server)
    monkeypatch.delattr(diff_engine, "read_current_values")
    elements = {Kind.SET: (), Kind.MAP: ()}  # listings have no ETags for elements
    monkeypatch.setattr(diff_engine, "read_range", lambda nodes, kind, prefix: iter(elements[kind]))
    assert diff(server, server) == ExitCode.OK
    assert capsys.readouterr() == ("", "0 keys differ, 5 are the same\n")


def test_key_that_converges_before_the_recheck_is_not_reported(
    server: RunningServer, other: RunningServer, capsys: Captured, before_recheck: list[Callable[[], object]]
) -> None:
    server.put("/v1/kv/a", b"new")
    other.put("/v1/kv/gone", b"old")
    before_recheck.append(lambda: other.put("/v1/kv/a", b"new"))
    before_recheck.append(lambda: other.call("DELETE", "/v1/kv/gone"))
    assert diff(server, other) == ExitCode.OK
    assert capsys.readouterr().out == ""


@pytest.mark.slow
def test_a_key_that_changes_all_the_time_is_counted_and_not_shown(
    server: RunningServer, other: RunningServer, capsys: Captured, before_recheck: list[Callable[[], object]]
) -> None:
    numbers = iter(range(100))

    def write() -> None:
        for node in (server, other):
            node.put("/v1/kv/a", b"%d" % next(numbers))

    write()
    before_recheck.append(write)
    assert diff(server, other) == ExitCode.OK
    out, err = capsys.readouterr()
    assert out == ""
    assert "1 key kept changing" in err
    before_recheck[:] = [lambda: server.put("/v1/kv/a", b"%d" % next(numbers))]  # only one side changes
    assert diff(server, other) == ExitCode.CONFLICT


def test_all_keys_are_compared_when_the_pending_limit_is_exceeded(
    server: RunningServer, other: RunningServer, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(diff_engine, "PENDING_MAX", 2)
    for name in "abcde":
        server.put(f"/v1/kv/{name}", b"1")
    assert diff(server, other) == ExitCode.CONFLICT
    assert [line[-1] for line in capsys.readouterr().out.splitlines()] == list("abcde")


def test_a_node_is_compared_with_its_export(
    server: RunningServer, tmp_path: Path, capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_URL", url_of(server))
    fill(server)
    main(["export"])
    (tmp_path / "all").write_text(capfd.readouterr().out)
    main(["export", "flags/"])
    (tmp_path / "flags").write_text(capfd.readouterr().out)
    assert diff(tmp_path / "all") == ExitCode.OK
    assert diff(tmp_path / "flags", "--prefix", "flags/") == ExitCode.OK
    assert diff(tmp_path / "all", "--kind", "mv") == ExitCode.OK
    capfd.readouterr()
    server.put("/v1/kv/flags/a", b"1")  # without its type
    server.put("/v1/kv/flags/c", b"3")
    server.put("/v1/mv/cart", b"bread")
    assert diff(server, tmp_path / "all") == ExitCode.CONFLICT
    assert capfd.readouterr().out == "differs\tkv\tflags/a\nonly-A\tkv\tflags/c\ndiffers\tmv\tcart\n"
    assert diff(tmp_path / "flags", "--prefix", "flags/") == ExitCode.CONFLICT
    assert capfd.readouterr().out == "differs\tkv\tflags/a\nonly-B\tkv\tflags/c\n"


def test_expired_value_in_an_export_counts_as_absent(server: RunningServer, tmp_path: Path) -> None:
    (tmp_path / "x").write_text(json.dumps({"op": "put", "key": "a", "value": "1", "expires_ms": 10**12}))
    assert diff(server, tmp_path / "x") == ExitCode.OK


def test_invalid_sources_are_reported(server: RunningServer, tmp_path: Path, capsys: Captured) -> None:
    reserved = socket.socket()
    reserved.bind(("127.0.0.1", 0))  # reserve a port without listening on it
    unreachable = f"http://127.0.0.1:{reserved.getsockname()[1]}"
    file = tmp_path / "x"
    file.write_text("".join(json.dumps({"op": "put", "key": key, "value": "1"}) + "\n" for key in "ba"))
    for sides, code, reason in (
        ((server, file), ExitCode.FAILURE, "not sorted"),
        ((file, file), ExitCode.USAGE, "must be a node"),
        ((server, "127.0.0.1"), ExitCode.USAGE, "127.0.0.1 is neither"),
        ((server, unreachable), ExitCode.UNREACHABLE, unreachable),
    ):
        assert diff(*sides) == code
        assert reason in capsys.readouterr().err
    reserved.close()
