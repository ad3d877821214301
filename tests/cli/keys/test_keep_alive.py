"""``kvgossip set --keep-alive``: flags, errors at the start, and signals."""

import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import _environment, free_addresses
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer, memory_node, serving
from tests.cli.commands import Captured, Run
from tests.cli.processes import signal_and_wait
from tests.faults.forked_nodes import Launch
from tests.security.accounts import token, write_accounts
from tests.waiting import DEADLINE_S, until

Start = Callable[..., subprocess.Popen[bytes]]
COMMAND = ["set", "services/a", "mine", "--ttl", "1000s", "--keep-alive"]
TARGET = "/v1/kv/services/a"
CONSTANTS = {
    "kvgossip.client.keep_alive.keeper.RENEWALS_PER_TTL": 50_000,
    "kvgossip.client.keep_alive.keeper.WITHDRAWAL_S_MAX": 2 * DEADLINE_S,
    "kvgossip.cli.keys.keep_alive.STOP_LIMIT_S": 2 * DEADLINE_S,
}


@pytest.fixture
def log(tmp_path: Path) -> Path:
    return tmp_path / "log"


@pytest.fixture
def start(log: Path) -> Iterator[Start]:
    """Start the command, and wait until it has renewed its key."""
    processes = []

    def start(server: RunningServer, *flags: object, **headers: str) -> subprocess.Popen[bytes]:
        url = f"127.0.0.1:{server.port}"
        command = [sys.executable, "-m", "kvgossip", *COMMAND, "--url", url, *map(str, flags)]
        processes.append(Launch(command, log, _environment(), constants=CONSTANTS).start())
        first = until(lambda: server.call("GET", TARGET, headers=headers).headers.get("kv-expires"))
        until(lambda: server.call("GET", TARGET, headers=headers).headers["kv-expires"] != first)
        return processes[-1]

    yield start
    for process in processes:
        process.kill()
        process.wait()


@pytest.mark.parametrize(
    ("flags", "remedy"),
    [
        *(
            (f"--ttl 1000s {flags}", f"with {flags.split()[0]}")
            for flags in ("--mv", "--context x", "--if-absent", "--if-match x", "--replicas 2")
        ),
        ("", "needs a TTL"),
        ("--ttl 1ms", "at least 1s"),
    ],
)
def test_flags_that_contradict_it_are_usage_errors(
    run: Run, flags: str, remedy: str, capfd: Captured
) -> None:
    assert run("set", "k", "v", "--keep-alive", *flags.split()) == ExitCode.USAGE
    assert remedy in capfd.readouterr().err


def test_wrong_url_is_an_error(server: RunningServer) -> None:
    assert main([*COMMAND, "--url", free_addresses(1)[0]]) == ExitCode.UNREACHABLE
    assert main([*COMMAND, "--url", f"127.0.0.1:{server.port}/wrong"]) == ExitCode.USAGE


def test_missing_permission_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    accounts = write_accounts(tmp_path / "accounts", app=[token("sesame"), "read"])
    with serving(memory_node(accounts=accounts)) as server:
        words = [*COMMAND, "--url", f"127.0.0.1:{server.port}"]
        assert main(words) == ExitCode.USAGE
        monkeypatch.setenv("KVGOSSIP_TOKEN", "sesame")
        assert main(words) == ExitCode.FAILURE


@pytest.mark.slow
@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM])
def test_signal_deletes_the_key(start: Start, log: Path, signum: signal.Signals) -> None:
    with serving(memory_node()) as server:
        process = start(server, "--type", "text/x-nginx")
        assert server.get(TARGET).headers["content-type"] == "text/x-nginx"
        assert signal_and_wait(process, signum) == ExitCode.OK, log.read_text()
        assert server.get(TARGET).headers["kv-deleted"]


@pytest.mark.slow
def test_key_is_handed_back_with_a_permission_for_it_alone(start: Start, log: Path, tmp_path: Path) -> None:
    accounts = write_accounts(tmp_path / "accounts", app=[token("sesame"), "write services/a"])
    headers = {"Authorization": "Bearer sesame"}
    (tmp_path / "token").write_text("sesame")
    with serving(memory_node(accounts=accounts)) as server:
        server.call("PUT", f"{TARGET}?ttl=1000", b"older", headers=headers)
        process = start(server, "--token-file", tmp_path / "token", **headers)
        assert signal_and_wait(process, signal.SIGTERM) == ExitCode.OK
        assert server.call("GET", TARGET, headers=headers).body == b"older"
    assert "handed over" in log.read_text()


@pytest.mark.slow
def test_replacement_stays(start: Start, log: Path) -> None:
    with serving(memory_node()) as server:
        process = start(server)
        server.put(TARGET, b"theirs")
        assert signal_and_wait(process, signal.SIGTERM) == ExitCode.OK
        assert server.get(TARGET).body == b"theirs"
    assert "another client" in log.read_text()


@pytest.mark.slow
def test_permission_for_its_key_suffices_and_a_rotated_token_is_read(start: Start, tmp_path: Path) -> None:
    admin, headers = [token("admin"), "write"], {"Authorization": "Bearer admin"}
    accounts = write_accounts(tmp_path / "accounts", admin=admin, app=[token("old"), "write services/a"])
    (tmp_path / "token").write_text("old")
    with serving(memory_node(accounts=accounts)) as server:
        process = start(server, "--token-file", tmp_path / "token", **headers)
        write_accounts(accounts, admin=admin, app=[token("new"), "write services/a"])
        until(lambda: "cannot renew" in (tmp_path / "log").read_text())
        server.call("DELETE", TARGET, headers=headers)
        (tmp_path / "token").write_text("new")
        until(lambda: "renewals have resumed" in (tmp_path / "log").read_text())
        assert server.call("GET", TARGET, headers=headers).body == b"mine"
        assert signal_and_wait(process, signal.SIGTERM) == ExitCode.OK
        assert server.call("GET", TARGET, headers=headers).status == 404


@pytest.mark.slow
def test_stopping_without_a_node_says_so(start: Start, log: Path) -> None:
    with serving(memory_node()) as server:
        process = start(server)
    until(lambda: "keeps trying" in log.read_text())
    assert signal_and_wait(process, signal.SIGTERM) == ExitCode.UNREACHABLE
    assert "within 1000s" in log.read_text()


@pytest.mark.slow
def test_second_signal_ends_the_wait_for_a_frozen_node(start: Start, log: Path) -> None:
    with serving(memory_node()) as server:
        process = start(server, "--timeout", "10m")

        def signal_twice() -> int:
            process.send_signal(signal.SIGINT)
            return signal_and_wait(process, signal.SIGTERM)

        assert server.in_loop(signal_twice) in (128 + signal.SIGINT, 128 + signal.SIGTERM)
    assert "before the delete" in log.read_text()
