"""Every command follows the same rules for closed streams and Ctrl-C, and reports half-done work."""

import argparse
import json
import os
import sys
import warnings
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest

from kvgossip.cli.flags.command_settings import commands_of
from kvgossip.cli.main import build_parser
from kvgossip.client.errors import UnreachableError
from kvgossip.client.http.pool import ConnectionPool
from kvgossip.client.http.request import HttpResponse, Request
from kvgossip.terminal.streams import STDIN_IS_CLOSED
from kvgossip.tools.remote.client import Client
from tests.api.server import RunningServer, url_of
from tests.cli.in_process import run_in_process
from tests.cli.shell import shell


@pytest.fixture
def url(server: RunningServer) -> str:
    return url_of(server)


@pytest.fixture
def closed_pipe() -> Iterator[int]:
    reader, writer = os.pipe()
    os.close(reader)
    yield writer
    os.close(writer)


def test_every_command_gets_the_rules_without_code_of_its_own(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command's body is replaced, so that this also covers those that start nodes."""
    parser, client = build_parser(), Client(url)
    monkeypatch.setattr("kvgossip.cli.main.build_parser", lambda only: parser)
    monkeypatch.setattr("kvgossip.cli.main.configure", lambda *_: {})
    monkeypatch.setattr("kvgossip.cli.main.configure_account", lambda *_: {})
    monkeypatch.setattr(sys, "stdin", None)

    def run(path: tuple[str, ...], body: Callable[[object], object]) -> tuple[int, str]:
        arguments = argparse.Namespace(
            path=path, parser=parser, run=body, print_config=False, prefix="", settings=()
        )
        monkeypatch.setattr(parser, "parse_known_args", lambda _: (arguments, []))
        result = run_in_process(*path)
        return result.returncode, result.stderr

    def stop_after(method: str, cause: type[BaseException]) -> Callable[[object], None]:
        def body(_: object) -> None:
            client.request(method, "/v1/kv/walk")
            raise cause

        return body

    for path, _command in commands_of(parser):
        assert run(path, lambda _: sys.stdin.isatty() or sys.stdin.read()) == (
            1,
            f"kvgossip: {STDIN_IS_CLOSED}\n",
        )
        for cause, code in ((KeyboardInterrupt, 130), (BrokenPipeError, 1)):
            assert run(path, stop_after("GET", cause)) == (code, ""), path
            assert "accepted 1 write request" in run(path, stop_after("DELETE", cause))[1], path


@pytest.mark.slow
@pytest.mark.parametrize("argv", ["put kept -", "put kept /dev/stdin", "batch", "import -"])
def test_a_closed_stdin_is_not_empty_input(url: str, argv: str) -> None:
    run_in_process("set", "kept", "1", "--url", url)
    code, message = shell(f"kvgossip {argv} <&-", url)
    assert (code, message.count("\n")) == (1, 1)
    assert "stdin" in message
    assert run_in_process("get", "kept", "--url", url).stdout == "1"


def test_a_lost_stderr_changes_neither_stdout_nor_the_exit_code(url: str, closed_pipe: int) -> None:
    assert shell("kvgossip get absent >&2 2>&-", url) == (3, "")
    assert shell("kvgossip get absent 2>&1", url, stdout=closed_pipe) == (3, "")


def test_a_write_is_reported_if_its_buffered_result_is_lost(url: str, closed_pipe: int) -> None:
    code, message = shell("kvgossip incr buffered", url, stdout=closed_pipe)
    assert (code, "accepted 1 write request" in message) == (1, True)
    assert shell("kvgossip get buffered", url, stdout=closed_pipe) == (1, "")


@pytest.mark.parametrize("command", ["delete --prefix done/ --yes", "load {directory} done"])
def test_a_finished_command_says_that_only_its_summary_is_lost(
    url: str, closed_pipe: int, tmp_path: Path, command: str
) -> None:
    (tmp_path / "a").write_text("1")
    run_in_process("set", "done/a", "0", "--url", url)
    code, message = shell(f"kvgossip {command.format(directory=tmp_path)}", url, stdout=closed_pipe)
    assert (code, "all its writes" in message) == (1, True)


def test_a_saved_backup_is_reported_if_its_summary_is_lost(
    url: str, closed_pipe: int, tmp_path: Path
) -> None:
    code, message = shell(f"kvgossip backup {tmp_path}/saved", url, stdout=closed_pipe)
    assert (code, f"saved to {tmp_path}/saved" in message) == (1, True)
    assert run_in_process("backup", "--verify", tmp_path / "saved").returncode == 0
    assert "saved" not in shell("kvgossip backup -", url, stdout=closed_pipe)[1]


def test_a_dry_run_reports_no_writes_if_its_output_is_lost(url: str, closed_pipe: int) -> None:
    run_in_process("set", "dry/a", "0", "--url", url)
    result = shell("kvgossip delete --prefix dry/ --dry-run", url, stdout=closed_pipe)
    assert result == (1, "would delete 1 key\n")


def test_a_batch_reports_a_closed_pipe_only_if_it_writes(url: str, closed_pipe: int) -> None:
    assert "1 operation" in shell("kvgossip batch", url, stdout=closed_pipe)[1]
    assert shell("""echo '{"op": "get", "key": "new"}' | kvgossip batch""", url, stdout=closed_pipe) == (
        1,
        "",
    )


@pytest.mark.parametrize("cause", [KeyboardInterrupt(), UnreachableError("lost", maybe_applied=True)])
@pytest.mark.parametrize(
    ("argv", "write_count", "report"),
    [
        ("delete a b c --replicas 1", 1, "'b'; 1 key"),
        ("delete --prefix a/ --yes", 0, "been deleted"),
        ("revert --prefix a/ --to 1s --yes", 0, "been reverted"),
        ("revert --prefix a/ --to 1s --dry-run", 0, ""),
        ("set-add s a b c --ttl 1h", 2, "2 write requests"),
    ],
)
def test_a_command_that_stops_halfway_says_what_it_has_done(
    url: str, monkeypatch: pytest.MonkeyPatch, cause: BaseException, argv: str, write_count: int, report: str
) -> None:
    send, writes = ConnectionPool.send, count()

    def fail_later(pool: ConnectionPool, request: Request) -> HttpResponse:
        if request.method not in ("GET", "HEAD") and next(writes) == write_count:
            raise cause
        return send(pool, request)

    monkeypatch.setattr(ConnectionPool, "send", fail_later)
    result = run_in_process(*argv.split(), "--url", url)
    assert result.returncode == (130 if isinstance(cause, KeyboardInterrupt) else 4)
    assert report in result.stderr
    assert ("again" in result.stderr) == bool(report)


def test_load_names_a_linked_directory_and_succeeds(url: str, tmp_path: Path) -> None:
    (tmp_path / "real").mkdir()
    assert run_in_process("load", tmp_path, "site", "--url", url).stderr == ""
    (tmp_path / "link").symlink_to("real")
    result = run_in_process("load", tmp_path, "site", "--url", url)
    assert result.returncode == 0
    assert f"skipped {tmp_path}/link" in result.stderr


@pytest.mark.filterwarnings("always")
def test_a_repeated_warning_becomes_one_note(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def respond(*_: object) -> Iterator[bytes]:
        yield b'{"status": 404}\n'
        for _attempt in range(2):
            warnings.warn("check the URL", stacklevel=1)
            yield json.dumps({"status": 201}).encode()

    monkeypatch.setattr(Client, "post_stream", respond)
    notes = run_in_process("batch", os.devnull, "--url", url).stderr
    assert notes == "kvgossip: check the URL\n"
