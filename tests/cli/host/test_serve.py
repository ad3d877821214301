"""``kvgossip serve``: the ready line, graceful shutdown, and startup errors."""

import signal
import socket
import time
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured
from tests.cli.in_process import run_in_process
from tests.cli.node_processes import EPHEMERAL_PORTS, api_url, ready_url
from tests.cli.processes import command, read_until, signal_and_wait
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


def test_ready_line_shows_the_bound_port() -> None:
    with command("serve", *EPHEMERAL_PORTS, "--node", "n1") as process:
        line = read_until(process, "n1 is ready: API http://127.0.0.1:")
        assert not api_url(line).endswith(":0")
        assert line.endswith(", gossip with fan-out 4, data in memory only\n")
        assert main(["members", "--url", api_url(line)]) == ExitCode.OK


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT])
def test_signal_stops_the_node_gracefully_without_data_loss(
    tmp_path: Path, signum: signal.Signals, capfd: Captured
) -> None:
    arguments = ("serve", *EPHEMERAL_PORTS, "--data-dir", tmp_path / "data")
    with command(*arguments) as process:
        line = read_until(process, "is ready")
        assert line.endswith(f", data {tmp_path}/data (new)\n")
        url = api_url(line)
        assert main(["put", "k", "--value", "kept", "--url", url]) == ExitCode.OK
        assert signal_and_wait(process, signum) == 0
    with command(*arguments) as process:
        line = read_until(process, "is ready")
        assert line.endswith(f", data {tmp_path}/data\n")
        url = api_url(line)
        assert main(["get", "k", "--url", url]) == ExitCode.OK
        assert capfd.readouterr().out == "kept"


def test_second_signal_exits_immediately() -> None:
    with command("serve", *EPHEMERAL_PORTS) as process:
        host, _, port = ready_url(process).removeprefix("http://").partition(":")
        with socket.create_connection((host, int(port)), timeout=DEADLINE_S) as raw:
            raw.sendall(
                b"PUT /v1/kv/a HTTP/1.1\r\nHost: n\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n"
            )
            assert raw.recv(100).startswith(b"HTTP/1.1 100")  # a request is in flight: a stop must wait

            def exits_on_signal() -> bool:
                process.send_signal(signal.SIGTERM)  # the kernel merges it with one that is still pending
                return process.poll() is not None

            until(exits_on_signal, "the node exits")
            assert process.returncode == 128 + signal.SIGTERM


def test_unrelated_files_in_the_data_directory_are_tolerated_and_kept(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()  # a fresh ext4 volume
    arguments = ("serve", *EPHEMERAL_PORTS, "--data-dir", tmp_path)
    with command(*arguments) as process:
        url = ready_url(process)
        assert main(["put", "k", "--value", "kept", "--url", url]) == ExitCode.OK
        assert signal_and_wait(process, signal.SIGTERM) == 0
    (tmp_path / ".snapshot").mkdir()
    for name in ("core.4711", "NOTE.txt", "thesis.tex"):
        (tmp_path / name).write_text("precious")
    with command(*arguments) as process:
        url = ready_url(process)
        assert main(["get", "k", "--url", url]) == ExitCode.OK
    assert (tmp_path / "thesis.tex").read_text() == "precious"


def test_a_directory_in_use_is_one_line_and_exit_code_1(tmp_path: Path) -> None:
    arguments = ("serve", *EPHEMERAL_PORTS, "--data-dir", tmp_path)
    with command(*arguments) as first:
        read_until(first, "is ready")
        with command(*arguments) as second:
            _, err = second.communicate(timeout=DEADLINE_S)
    assert (second.returncode, str(tmp_path) in err.splitlines()[-1], "Traceback" in err) == (1, True, False)


@pytest.mark.parametrize(
    "flags",
    [
        ("--listen", "nowhere"),
        ("--listen", "127.0.0.1:99999"),
        ("--seeds", "127.0.0.1:0"),
        ("--seeds", "a:1,b:"),
        ("--node", ""),
        ("--cluster", "x" * 65),
        ("--listen", "127.0.0.1:7700", "--peer-listen", "127.0.0.1:7700"),
        ("--lisen", "127.0.0.1:7700"),
    ],
)
def test_a_bad_flag_is_one_line_and_exit_code_2(flags: tuple[str, ...]) -> None:
    result = run_in_process("serve", *flags)
    assert result.returncode == 2
    assert "Traceback" not in result.stderr


def test_trace_names_the_dots_that_became_readable(tmp_path: Path) -> None:
    trace = tmp_path / "trace"
    before_ns = time.monotonic_ns()
    with command("serve", *EPHEMERAL_PORTS, "--trace", trace) as process:
        url = ready_url(process)
        main(["put", "k", "--value", "v", "--url", url])
        assert signal_and_wait(process, signal.SIGTERM) == 0
    dot, monotonic_ns = trace.read_text().split()
    assert dot.endswith("-1")
    assert before_ns < int(monotonic_ns) < time.monotonic_ns()
