"""The tests cannot reach a developer's own node, and CI notices a stray connection or a skipped test."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.client.settings import DEFAULT_URL
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.runtime.addresses.endpoint import PEER_PORT
from kvgossip.terminal.exit_code import ExitCode
from scripts import decoy_node
from tests import isolation
from tests.cli.processes import ROOT


def test_the_guarded_ports_are_the_defaults() -> None:
    addresses = (DEFAULT_URL.removeprefix("http://"), f"127.0.0.1:{PEER_PORT}")
    assert addresses == decoy_node.DEFAULT_ADDRESSES
    assert addresses == tuple(f"127.0.0.1:{port}" for port in isolation.DEFAULT_PORTS)


def test_a_command_cannot_reach_a_listener_on_a_default_port(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        monkeypatch.setattr(isolation, "DEFAULT_PORTS", (port,))
        assert main(["get", "a", "--url", f"http://127.0.0.1:{port}"]) != ExitCode.OK
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()


def test_the_settings_of_the_shell_are_cleared() -> None:
    environment = {"KVGOSSIP_URL": "http://production.example", "PYTHONUNBUFFERED": "1", "PATH": "/bin"}
    isolation.clear_settings(environment)
    assert environment == {"PATH": "/bin"}


@pytest.mark.parametrize(
    ("given", "hosts"),
    [
        ({}, "127.0.0.1,localhost,::1"),
        ({"NO_PROXY": ".example"}, ".example,127.0.0.1,localhost,::1"),
        ({"no_proxy": "*"}, "*"),
    ],
)
def test_only_loopback_is_added_to_the_exceptions_of_a_proxy(given: dict[str, str], hosts: str) -> None:
    environment = {"https_proxy": "proxy.example", **given}
    isolation.bypass_proxy_for_loopback(environment)
    assert environment == {"https_proxy": "proxy.example", "no_proxy": hosts, "NO_PROXY": hosts}


@pytest.mark.slow
@pytest.mark.parametrize("exit_code", [0, 3])
def test_the_decoy_passes_on_the_exit_code(exit_code: int) -> None:
    assert decoy_node.main(["sh", "-c", f"exit {exit_code}"], free_addresses(2)) == exit_code


@pytest.mark.slow
def test_the_decoy_fails_a_command_that_talks_to_it(capfd: pytest.CaptureFixture[str]) -> None:
    addresses = free_addresses(2)
    command = [sys.executable, "-m", "kvgossip", "members", "--url", addresses[0]]
    assert decoy_node.main(command, addresses) == 1
    output = capfd.readouterr().out
    assert "alive" in output
    assert f"{addresses[0]} received b'GET /v1/" in output


@pytest.mark.slow
@pytest.mark.parametrize(("flags", "exit_code"), [([], 0), (["--no-skips", "-n", "1"], 1)])
def test_no_skips_fails_a_run_with_a_skipped_test(tmp_path: Path, flags: list[str], exit_code: int) -> None:
    (tmp_path / "test_skipped.py").write_text("import pytest\ndef test(): pytest.skip('needs a tool')\n")
    command = [sys.executable, "-m", "pytest", "-p", "no:schemathesis", "-p", "tests.conftest"]
    folders = ["--rootdir", tmp_path, "--confcutdir", tmp_path, "--basetemp", tmp_path / "temp", tmp_path]
    done = subprocess.run([*command, *flags, *folders], cwd=ROOT, capture_output=True, text=True)
    assert (done.returncode, "needs a tool" in done.stdout) == (exit_code, bool(flags)), done.stdout


@pytest.mark.slow
def test_the_last_lines_of_a_brief_run_name_the_missing_programs(tmp_path: Path) -> None:
    (tmp_path / "test_skipped.py").write_text(
        "import pytest, warnings\n"
        "def test_warns(): warnings.warn('printed earlier')\n"
        "def test_one(): pytest.skip('needs fish')\n"
        "@pytest.mark.skipif(True, reason='needs curl')\n"
        "@pytest.mark.parametrize('n', [1, 2])\n"
        "def test_two(n): ...\n"
    )
    command = [sys.executable, "-m", "pytest", "-p", "no:schemathesis", "-p", "tests.conftest"]
    folders = ["--rootdir", tmp_path, "--confcutdir", tmp_path, "--basetemp", tmp_path / "temp", tmp_path]
    output = subprocess.check_output([*command, "--brief", "-n", "1", *folders], cwd=ROOT, text=True)
    assert output.splitlines()[-3:-1] == ["2 skipped: needs curl", "1 skipped: needs fish"]
