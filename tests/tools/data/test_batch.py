"""``kvgossip batch`` streams operations and their results concurrently, in order."""

import gzip
import json
import subprocess
import sys
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer, url_of
from tests.cli.commands import Captured, run_at
from tests.waiting import DEADLINE_S

VALUE_BYTES = 256 << 10


def put(key: str, value: str = "x") -> str:
    return json.dumps({"op": "put", "key": key, "value": value})


def statuses(text: str) -> list[int]:
    return [json.loads(line)["status"] for line in text.splitlines()]


def test_results_are_printed_in_input_order(server: RunningServer, capfd: Captured, tmp_path: Path) -> None:
    file = tmp_path / "operations"
    file.write_text(f'{put("batch/a", "1")}\n{put("batch/b")}\n{{"op": "get", "key": "batch/a"}}\n')
    assert run_at(server, "batch", file) == ExitCode.OK
    out = capfd.readouterr().out
    assert statuses(out) == [201, 201, 200]
    assert json.loads(out.splitlines()[2])["value_base64"] == "MQ=="


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ('{"op": "get", "key": "batch/none"}', ExitCode.NOT_FOUND),
        ("nonsense", ExitCode.FAILURE),
    ],
)
def test_first_failure_sets_the_exit_code_and_later_lines_still_run(
    server: RunningServer, capfd: Captured, tmp_path: Path, line: str, code: ExitCode
) -> None:
    file = tmp_path / "operations"
    file.write_text(f"{line}\n{put('batch/after ' + line)}\n")
    assert run_at(server, "batch", file) == code
    assert statuses(capfd.readouterr().out)[1] == 201


def test_undecodable_batch_ends_with_its_cause(
    server: RunningServer, capfd: Captured, tmp_path: Path
) -> None:
    file = tmp_path / "operations"
    file.write_bytes(f"{put('batch/wide')}\n".encode("utf-16") + b"x")
    assert run_at(server, "batch", file) == ExitCode.USAGE
    out, err = capfd.readouterr()
    assert statuses(out) == [201]
    assert "UTF-16-LE" in err


def test_results_arrive_while_stdin_is_still_open(server: RunningServer) -> None:
    with subprocess.Popen(
        [sys.executable, "-m", "kvgossip", "batch", "--url", url_of(server)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(put("batch/open") + "\n")
        process.stdin.flush()
        assert statuses(process.stdout.readline()) == [201]
        process.stdin.close()
        assert process.wait(DEADLINE_S) == ExitCode.OK


@pytest.mark.slow
def test_batch_larger_than_both_socket_buffers_does_not_deadlock(
    server: RunningServer, capfd: Captured, tmp_path: Path
) -> None:
    file = tmp_path / "operations"
    value = "x" * VALUE_BYTES
    lines = [
        line
        for _ in range(100)
        for line in (put("batch/large", value), '{"op": "get", "key": "batch/large"}')
    ]
    file.write_text("\n".join(lines))
    assert run_at(server, "batch", file) == ExitCode.OK
    assert len(statuses(capfd.readouterr().out)) == 200


def test_an_empty_batch_is_fine_and_a_missing_file_a_failure(server: RunningServer, capfd: Captured) -> None:
    assert run_at(server, "batch", "/dev/null") == ExitCode.OK
    assert run_at(server, "batch", "/nowhere") == ExitCode.FAILURE
    assert "/nowhere: No such file" in capfd.readouterr().err


def test_unreachable_node_exits_with_4(tmp_path: Path) -> None:
    assert main(["batch", "/dev/null", "--url", "http://127.0.0.1:1"]) == ExitCode.UNREACHABLE


def test_a_compressed_batch_is_not_taken_for_utf_16(
    server: RunningServer, capfd: Captured, tmp_path: Path
) -> None:
    file = tmp_path / "operations"
    file.write_bytes(gzip.compress(put("batch/packed").encode()))
    assert run_at(server, "batch", file) == ExitCode.USAGE
    assert "gzip; decompress" in capfd.readouterr().err
