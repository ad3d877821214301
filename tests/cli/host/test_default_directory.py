"""Where ``serve`` keeps its data: the default directory, ``--in-memory``, and their precedence."""

import os
import signal
import stat
import subprocess
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvgossip import Client
from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.store.directory.checks import check_directory
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured
from tests.cli.processes import command, read_until, signal_and_wait
from tests.suites import cases
from tests.waiting import DEADLINE_S

PARENT = Path("kvgossip-data")
IN_MEMORY = {"flag": "--in-memory", "variable": "KVGOSSIP_IN_MEMORY=true", "file": "in_memory = true"}
DATA_DIR = {"flag": "--data-dir=given", "variable": "KVGOSSIP_DATA_DIR=given", "file": 'data_dir = "given"'}
SOURCES = list(IN_MEMORY)


@pytest.fixture(autouse=True)
def _working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def chosen(capsys: Captured, *flags: str) -> str | None:
    """Return the directory that ``--print-config`` shows. Its output must reproduce that choice."""
    assert main(["serve", *flags, "--print-config"]) == ExitCode.OK
    text = capsys.readouterr().out
    Path("printed.toml").write_text(text, "utf-8")
    with pytest.MonkeyPatch.context() as patch:
        for name in ("KVGOSSIP_IN_MEMORY", "KVGOSSIP_DATA_DIR"):
            patch.delenv(name, raising=False)
        assert main(["serve", "--config", "printed.toml", "--print-config"]) == ExitCode.OK
    assert tomllib.loads(capsys.readouterr().out) == tomllib.loads(text)
    assert not PARENT.exists()
    return tomllib.loads(text).get("data_dir")


@cases(
    ("flags", "directory"),
    [
        ("", "kvgossip-data/default"),
        ("--node a", "kvgossip-data/a"),
        ("--listen 127.0.0.1:7000", "kvgossip-data/default"),
        ("--peer-listen 127.0.0.1:0", "kvgossip-data/default"),
        ("--in-memory", None),
        ("--listen 127.0.0.1:0", None),
        ("--listen [::1]:00", None),
        ("--listen 127.0.0.1:0 --data-dir given", "given"),
        ("--node n1.example", "kvgossip-data/n1.example"),
        ("--node 東京", "kvgossip-data/東京"),
        ("--node ..", "kvgossip-data/%2E."),
        ("--node .gitignore", "kvgossip-data/%2Egitignore"),
        ("--node /a/../b", "kvgossip-data/%2Fa%2F..%2Fb"),
        ("--node %2Fa", "kvgossip-data/%252Fa"),
    ],
    quick=2,
)
def test_the_flags_choose_the_directory(flags: str, directory: str | None, capsys: Captured) -> None:
    assert chosen(capsys, *flags.split()) == directory


@pytest.mark.slow
@pytest.mark.parametrize("memory_source", SOURCES)
@pytest.mark.parametrize("directory_source", SOURCES)
def test_the_source_with_the_higher_precedence_wins_and_a_tie_is_refused(
    memory_source: str, directory_source: str, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    given = [(memory_source, IN_MEMORY[memory_source]), (directory_source, DATA_DIR[directory_source])]
    Path("node.toml").write_text("\n".join(text for source, text in given if source == "file"))
    for text in (text for source, text in given if source == "variable"):
        monkeypatch.setenv(*text.split("="))
    flags = ["--config", "node.toml", *(text for source, text in given if source == "flag")]
    if memory_source == directory_source:
        assert main(["serve", *flags, "--print-config"]) == ExitCode.USAGE
        assert "exclude each other" in capsys.readouterr().err
    else:
        is_in_memory = SOURCES.index(memory_source) < SOURCES.index(directory_source)
        assert chosen(capsys, *flags) == (None if is_in_memory else "given")


def test_a_variable_turns_off_the_in_memory_of_a_file(
    capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("node.toml").write_text("in_memory = true")
    monkeypatch.setenv("KVGOSSIP_IN_MEMORY", "false")
    assert chosen(capsys, "--config", "node.toml") == "kvgossip-data/default"


def test_only_the_default_parent_is_private_and_ignored_by_git() -> None:
    for path in (PARENT / "a", PARENT / "b", Path("other/a")):
        check_directory(path)
    assert (PARENT / ".gitignore").read_text() == "*\n"
    assert {stat.S_IMODE(path.stat().st_mode) for path in (PARENT, PARENT / "a", PARENT / "b")} == {0o700}
    assert os.listdir("other") == ["a"]


def test_only_a_private_default_directory_supplies_seeds(capsys: Captured) -> None:
    directory = PARENT / "default"
    directory.mkdir(mode=0o755, parents=True)
    assert main(["serve", "--print-config"]) == ExitCode.OK
    (directory / "joined.toml").write_text('seeds = ["127.0.0.1:1"]')
    assert main(["serve", "--print-config"]) == ExitCode.FAILURE
    assert "is not private" in capsys.readouterr().err
    directory.chmod(0o700)
    assert main(["serve", "--print-config"]) == ExitCode.OK
    assert 'seeds = ["127.0.0.1:1"]' in capsys.readouterr().out


@pytest.mark.parametrize("words", [["init"], ["serve", "--invitation", f"cf3841cc{'00' * 16}@127.0.0.1:1"]])
def test_nothing_is_written_where_modes_cannot_be_changed(
    words: list[str], capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    for directory in (PARENT / "default", Path("named")):
        directory.mkdir(parents=True)
        directory.chmod(0o777)
    monkeypatch.setattr(Path, "chmod", lambda *_: None)
    assert main(words) == ExitCode.USAGE
    assert "private" in capsys.readouterr().err
    assert os.listdir(PARENT / "default") == []
    assert main(["init", "--data-dir", "named"]) == ExitCode.OK


def test_init_makes_an_existing_default_directory_private(capsys: Captured) -> None:
    (PARENT / "default").mkdir(parents=True)
    (PARENT / "default").chmod(0o755)
    assert main(["init"]) == ExitCode.OK
    assert main(["serve", "--print-config"]) == ExitCode.OK


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("directory", [PARENT, PARENT / "default"], ids=str)
def test_a_default_directory_of_a_stranger_is_refused(directory: Path, capsys: Captured) -> None:
    directory.mkdir(parents=True)
    os.chown(directory, 12_345, 12_345)
    assert main(["serve", "--print-config"]) == ExitCode.FAILURE
    assert f"{directory} belongs" in capsys.readouterr().err
    os.chown(".", 12_345, 12_345)  # as with sudo in a home directory
    assert main(["serve", "--print-config"]) == ExitCode.OK


@contextmanager
def serve(*flags: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Start a node on a fixed port in the working directory. Yield it with its URL."""
    api, peer = free_addresses(2)
    with command("serve", "--listen", api, "--peer-listen", peer, *flags, cwd=Path.cwd()) as node:
        yield node, f"http://{api}"


def refusal(*flags: str) -> str:
    with serve(*flags) as (node, _):
        _, err = node.communicate(timeout=DEADLINE_S)
    assert node.returncode == ExitCode.FAILURE
    return err.splitlines()[-1]


@pytest.mark.slow
def test_a_restored_directory_is_not_announced_as_new() -> None:
    with serve("--in-memory") as (node, url), Client(url) as client:
        read_until(node, "is ready")
        client.set("greeting", "hello")
        assert main(["backup", "saved.kvgossip", "--url", url]) == ExitCode.OK
    assert main(["restore", "saved.kvgossip", "--into", "restored", "--new-cluster", "trial"]) == ExitCode.OK
    with serve("--data-dir", "restored") as (node, _):
        assert read_until(node, "is ready").endswith("/restored\n")


@pytest.mark.slow
def test_a_write_survives_a_restart_by_default() -> None:
    with serve() as (node, url), Client(url) as client:
        assert read_until(node, "is ready").endswith(f"data {Path.cwd() / PARENT / 'default'} (new)\n")
        client.set("greeting", "hello")
        assert signal_and_wait(node, signal.SIGTERM) == 0
    with serve() as (node, url):
        assert read_until(node, "is ready").endswith("/default\n")
        assert main(["get", "greeting", "--url", url]) == ExitCode.OK


def test_a_node_in_memory_creates_nothing() -> None:
    with serve("--in-memory") as (node, _):
        assert read_until(node, "is ready").endswith("data in memory only\n")
    assert not os.listdir()


def test_a_start_that_fails_on_its_settings_creates_nothing() -> None:
    assert "--in-memory" not in refusal("--secret-file", "missing")
    assert not os.listdir()


def test_a_second_unnamed_node_is_told_both_flags() -> None:
    with serve() as (first, _):
        read_until(first, "is ready")
        message = refusal()
    assert all(part in message for part in ("kvgossip-data/default is in use", "--data-dir", "--in-memory"))


@pytest.mark.parametrize(
    "flags", [(), ("--invitation", f"{'ab' * 20}@127.0.0.1:1")], ids=["alone", "invited"]
)
def test_a_directory_that_cannot_be_created_gets_both_flags(flags: tuple[str, ...]) -> None:
    PARENT.touch()
    message = refusal(*flags)
    assert all(part in message for part in ("kvgossip-data/default", "--data-dir", "--in-memory"))


def test_a_plain_start_does_not_create_a_node_beside_one_that_has_a_secret(capsys: Captured) -> None:
    def code(*flags: str) -> int:
        return main(["serve", *flags, "--print-config"])

    (PARENT / "a").mkdir(parents=True)
    assert code() == ExitCode.OK
    assert main(["init", "--node", "n/1"]) == ExitCode.OK
    capsys.readouterr()
    assert code() == ExitCode.USAGE
    assert "--node n/1" in capsys.readouterr().err
    invitation = f"cf3841cc{'00' * 16}@127.0.0.1:1"
    for flags in ("--node=b", "--seeds=127.0.0.1:1", f"--invitation={invitation}", "--data-dir=given"):
        assert code(flags) == ExitCode.OK
    (PARENT / "default").mkdir()
    assert code() == ExitCode.OK
