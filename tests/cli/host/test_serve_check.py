"""``serve --print-config`` reports on stderr what ``serve`` would refuse, and changes nothing else."""

import os
import socket
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import trustme

from kvgossip.cli.main import main
from tests.cli.commands import Captured
from tests.cli.in_process import run_in_process

PREFIX = "kvgossip: serve would not start: "
INVITATION = f"{'ab' * 20}@127.0.0.1:1"
WIDE_TAGS = " ".join(f"--tag {letter * 32}={'語' * 53}" for letter in "abcdefghijklmnop")
REFUSED = {
    "address": ("--redis-listen 127.0.0.1:99999", "redis-listen:"),
    "tuning": ("--config zero.toml", "tuning probe_interval_ms: 0"),
    "combination": ("--tls require", "tls requires a certificate"),
    "missing secret": ("--secret-file missing", "secret-file missing"),
    "short secret": ("--secret-file short", "secret-file short"),
    "directory": ("--secret-file joining", "secret-file joining"),
    "accounts": ("--accounts missing", "accounts missing"),
    "certificate": ("--tls-cert short", "tls-cert short"),
    "subnet": ("--advertise-peer 192.0.2.77/32:7701", "cannot be advertised"),
    "metadata": (WIDE_TAGS, "shorten the tags"),
    "invitation without a directory": (f"--in-memory --invitation {INVITATION}", "needs a directory"),
    "invitation": ("--data-dir data --invitation hunter2", "not an invitation"),
    "invitation file": ("--data-dir data --invitation-file short", "not an invitation"),
    "unfinished join": ("--data-dir joining", "has not finished joining"),
}


@pytest.fixture(autouse=True)
def _files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("zero.toml").write_text("[tuning]\nprobe_interval_ms = 0\n")
    Path("short").write_text("hunter2")
    Path("secret").write_text("a secret that is long enough")
    for name in ("joining/applicant", "member/joined.toml"):
        Path(name).parent.mkdir()
        Path(name).touch()


def report(capsys: Captured, flags: str) -> str:
    """Return stderr, after checking the exit code, stdout, and that no file was created."""
    files = sorted(Path().rglob("*"))
    assert main(["serve", *flags.split(), "--print-config"]) == 0
    output = capsys.readouterr()
    assert "fanout" in tomllib.loads(output.out)["tuning"]
    assert sorted(Path().rglob("*")) == files
    return output.err


@pytest.mark.parametrize(("flags", "reason"), REFUSED.values(), ids=REFUSED)
def test_a_refused_value_is_reported(flags: str, reason: str, capsys: Captured) -> None:
    (line,) = report(capsys, flags).splitlines()
    assert line.startswith(PREFIX)
    assert reason in line
    assert "hunter2" not in line


@pytest.mark.slow
@pytest.mark.parametrize("flags", [flags for flags, _ in REFUSED.values()], ids=REFUSED)
def test_the_report_is_the_error_of_serve(flags: str, capsys: Captured) -> None:
    flags = f"--listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 {flags}"
    command = [sys.executable, "-m", "kvgossip", "serve", *flags.split()]
    for _ in range(20):  # this error lists the host's addresses, which change when a container starts
        reason = report(capsys, flags).removeprefix(PREFIX)
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        if "this host has no address in" not in reason or done.stderr.endswith(reason):
            break
    assert done.returncode in (1, 2)
    assert done.stderr.endswith(f"kvgossip: {reason}")


@pytest.mark.parametrize(
    "flags",
    [
        "",
        "--profile wan --seeds n1,n2 --listen 0.0.0.0:0 --secret-file secret",
        "--seeds n1,n2 --open-peers",
        f"--peer-listen :7701 --invitation {INVITATION}",
        "--data-dir data --trace trace --secret-file secret",
        f"--data-dir data --invitation {INVITATION}",
        f"--invitation {INVITATION}",
        "--in-memory",
        "--data-dir member --invitation ignored",
    ],
)
def test_a_valid_configuration_gets_no_report(flags: str, capsys: Captured) -> None:
    assert report(capsys, flags) == ""


def test_a_peer_port_that_strangers_could_use_is_reported(capsys: Captured) -> None:
    refusal = report(capsys, "--seeds n1,n2").removeprefix(PREFIX)
    assert "--open-peers (KVGOSSIP_OPEN_PEERS=true)" in refusal
    result = run_in_process("serve", "--seeds", "n1,n2")
    assert (result.returncode, result.stderr) == (2, f"kvgossip: {refusal}")


def test_usable_certificates_and_accounts_get_no_report(capsys: Captured) -> None:
    trustme.CA().issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path("node.pem")
    assert main(["account", "add", "ada", "--write", "--token", "--accounts", "accounts"]) == 0
    capsys.readouterr()
    assert report(capsys, "--tls-cert node.pem --accounts accounts") == ""


def test_the_ports_of_a_running_node_get_no_report(capsys: Captured) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for flag in ("--listen", "--peer-listen", "--redis-listen"):
            assert report(capsys, f"{flag} 127.0.0.1:{taken.getsockname()[1]}") == ""


@pytest.mark.parametrize("flag", ["--secret-file", "--accounts", "--tls-cert", "--invitation-file"])
def test_a_pipe_keeps_its_content(flag: str, capsys: Captured) -> None:
    reader, writer = os.pipe()
    os.write(writer, b"for serve")
    os.close(writer)
    with open(reader, "rb") as pipe:
        assert report(capsys, f"--data-dir data {flag} /dev/fd/{reader}") == ""
        assert pipe.read() == b"for serve"


def test_an_impossible_path_is_reported(capsys: Captured) -> None:
    Path("nul.toml").write_text(r'secret_file = "a\u0000b"')
    assert report(capsys, "--config nul.toml").startswith(PREFIX)


def test_an_invitation_on_stdin_is_not_read(capsys: Captured) -> None:
    assert report(capsys, "--data-dir data --invitation-file -") == ""


@pytest.mark.parametrize(
    ("flags", "secret"),
    [
        ("--seeds https://ada:hunter2@n1:7701", "hunter2"),
        ("--allow-origin https://ada:hunter2@app.example", "hunter2"),
        (f"--listen {INVITATION}:x", INVITATION[8:40]),
        (f"--tag kvg_{'Zq9' * 14}Z", "Zq9"),
        (f"--secret-file {'Zq9' * 14}", "Zq9"),
    ],
    ids=["seed", "origin", "invitation", "token", "file"],
)
def test_a_misplaced_secret_is_reported_once_and_not_shown(flags: str, secret: str, capsys: Captured) -> None:
    (line,) = report(capsys, flags).splitlines()
    assert secret not in line
