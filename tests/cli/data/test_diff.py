"""``kvgossip diff``: which keys differ between two nodes, or a node and an export."""

import json
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvgossip.cli.data import diff_engine as comparing
from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.model.ids import Kind
from tests.api.server import Served, memory_node, serving
from tests.cli.data.test_backup import fill

Captured = pytest.CaptureFixture[str]


@pytest.fixture
def served() -> Iterator[Served]:
    with serving(memory_node()) as served:
        yield served


@pytest.fixture
def other() -> Iterator[Served]:
    """A node that knows nothing of the first one."""
    with serving(memory_node()) as served:
        yield served


@pytest.fixture(autouse=True)
def in_the_pause(monkeypatch: pytest.MonkeyPatch) -> list[Callable[[], object]]:
    """What happens before each further look, in place of a pause."""
    events: list[Callable[[], object]] = []
    sleep = SimpleNamespace(sleep=lambda _: [event() for event in events])
    monkeypatch.setattr(comparing, "time", sleep)
    return events


def url(served: Served) -> str:
    return f"http://127.0.0.1:{served.port}"


def diff(*argv: object) -> int:
    try:
        return main(["diff", *(url(one) if isinstance(one, Served) else str(one) for one in argv)])
    except SystemExit as end:
        return int(end.code or 0)


def test_keys_that_differ_are_printed_in_order(served: Served, other: Served, capsys: Captured) -> None:
    fill(served)
    fill(other)
    served.put("/v1/kv/mine", b"1")
    other.put("/v1/kv/theirs", b"1")
    other.put("/v1/kv/flags/a", b"2", Content_Type="text/plain")
    other.put("/v1/kv/flags/b", b"2", Content_Type="text/plain")
    other.put("/v1/mv/one", b"2")
    served.call("DELETE", "/v1/kv/session")
    assert diff(served, other) == ExitCode.CONFLICT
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


@pytest.mark.long
def test_two_names_never_look_the_same(served: Served, other: Served, capsys: Captured) -> None:
    served.put("/v1/kv/a%0Ab", b"1")
    served.put("/v1/kv/a%5Cnb", b"1")
    assert diff(served, other) == ExitCode.CONFLICT
    assert capsys.readouterr().out.splitlines() == [r"only-A	kv	a\nb", r"only-A	kv	a\\nb"]


def test_nodes_with_the_same_entries_need_no_values(
    served: Served, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    from kvgossip.cli.data import diff_sources as compared_sides

    fill(served)
    monkeypatch.delattr(compared_sides, "read_present")
    of_elements = {Kind.SET: (), Kind.MAP: ()}  # which have no ETags in a listing
    monkeypatch.setattr(compared_sides, "read_range", lambda nodes, kind, prefix: iter(of_elements[kind]))
    assert diff(served, served) == ExitCode.OK
    assert capsys.readouterr() == ("", "0 keys differ, 5 are the same\n")


def test_a_key_that_was_written_meanwhile_is_no_difference(
    served: Served, other: Served, capsys: Captured, in_the_pause: list[Callable[[], object]]
) -> None:
    served.put("/v1/kv/a", b"new")
    other.put("/v1/kv/gone", b"old")
    in_the_pause.append(lambda: other.put("/v1/kv/a", b"new"))
    in_the_pause.append(lambda: other.call("DELETE", "/v1/kv/gone"))
    assert diff(served, other) == ExitCode.OK
    assert capsys.readouterr().out == ""


def test_a_key_that_changes_all_the_time_is_counted_and_not_shown(
    served: Served, other: Served, capsys: Captured, in_the_pause: list[Callable[[], object]]
) -> None:
    numbers = iter(range(100))

    def write() -> None:
        for node in (served, other):
            node.put("/v1/kv/a", b"%d" % next(numbers))

    write()
    in_the_pause.append(write)
    assert diff(served, other) == ExitCode.OK
    out, err = capsys.readouterr()
    assert out == ""
    assert "1 key kept changing" in err
    in_the_pause[:] = [lambda: served.put("/v1/kv/a", b"%d" % next(numbers))]  # the other one hears nothing
    assert diff(served, other) == ExitCode.CONFLICT


def test_more_keys_than_can_wait_are_all_compared(
    served: Served, other: Served, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(comparing, "WAITING_MAX", 2)
    for name in "abcde":
        served.put(f"/v1/kv/{name}", b"1")
    assert diff(served, other) == ExitCode.CONFLICT
    assert [line[-1] for line in capsys.readouterr().out.splitlines()] == list("abcde")


def test_a_node_is_compared_with_its_export(
    served: Served, tmp_path: Path, capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_URL", url(served))
    fill(served)
    main(["export"])
    (tmp_path / "all").write_text(capfd.readouterr().out)
    main(["export", "flags/"])
    (tmp_path / "flags").write_text(capfd.readouterr().out)
    assert diff(tmp_path / "all") == ExitCode.OK
    assert diff(tmp_path / "flags", "--prefix", "flags/") == ExitCode.OK
    assert diff(tmp_path / "all", "--kind", "mv") == ExitCode.OK
    capfd.readouterr()
    served.put("/v1/kv/flags/a", b"1")  # without its type
    served.put("/v1/kv/flags/c", b"3")
    served.put("/v1/mv/cart", b"bread")
    assert diff(served, tmp_path / "all") == ExitCode.CONFLICT
    assert capfd.readouterr().out == "differs\tkv\tflags/a\nonly-A\tkv\tflags/c\ndiffers\tmv\tcart\n"
    assert diff(tmp_path / "flags", "--prefix", "flags/") == ExitCode.CONFLICT
    assert capfd.readouterr().out == "differs\tkv\tflags/a\nonly-B\tkv\tflags/c\n"


def test_a_value_of_an_export_that_has_expired_counts_as_none(served: Served, tmp_path: Path) -> None:
    (tmp_path / "x").write_text(json.dumps({"op": "put", "key": "a", "value": "1", "expires_ms": 1}))
    assert diff(served, tmp_path / "x") == ExitCode.OK


def test_what_cannot_be_compared_is_named(served: Served, tmp_path: Path, capsys: Captured) -> None:
    unheard = socket.socket()
    unheard.bind(("127.0.0.1", 0))  # nobody listens, and nobody else gets the port
    silent = f"http://127.0.0.1:{unheard.getsockname()[1]}"
    file = tmp_path / "x"
    file.write_text("".join(json.dumps({"op": "put", "key": key, "value": "1"}) + "\n" for key in "ba"))
    other = tmp_path / "other"
    other.write_text('[{"key": "a", "flags": 0, "value": "MQ=="}]')
    for sides, code, reason in (
        (
            (served, other),
            ExitCode.FAILURE,
            "other is a Consul export: compare it with kvgossip import --dry-run",
        ),
        ((served, file), ExitCode.FAILURE, "is not sorted by key"),
        ((file, file), ExitCode.USAGE, "one of A and B must be a node"),
        ((served, "127.0.0.1"), ExitCode.USAGE, "127.0.0.1 is neither a file nor a node"),
        ((served, silent), ExitCode.UNREACHABLE, silent),
    ):
        assert diff(*sides) == code
        assert reason in capsys.readouterr().err
    unheard.close()
