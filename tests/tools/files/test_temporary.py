"""A command that cannot write a temporary file names ``TMPDIR``, and does not blame its input."""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import LocalCluster
from kvgossip.terminal.exit_code import CommandError, ExitCode
from tests.api.server import RunningServer, url_of
from tests.cli.commands import Captured
from tests.waiting import DEADLINE_S


@pytest.fixture
def no_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    Path("a.env").write_text("a=1\n")
    reader, writer = os.pipe()
    os.close(writer)
    with open(reader) as stdin, monkeypatch.context() as patch:
        patch.setattr("sys.stdin", stdin)
        patch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
        yield


@pytest.mark.usefixtures("no_temporary_directory")
@pytest.mark.parametrize(
    "line",
    [
        "import a.env",
        "import -",
        "diff a.env",
        "apply - --prefix a/",
        "restore - --rollback --yes",
        "edit a",
    ],
)
def test_a_missing_directory_is_named(server: RunningServer, capsys: Captured, line: str) -> None:
    assert main([*line.split(), "--url", url_of(server)]) == ExitCode.FAILURE
    assert "set TMPDIR" in capsys.readouterr().err


@pytest.mark.usefixtures("no_temporary_directory")
def test_a_local_cluster_names_it_too() -> None:
    with pytest.raises(CommandError, match="set TMPDIR"):
        LocalCluster(1)


@pytest.mark.slow
def test_watch_names_it_for_the_input_of_its_command(server: RunningServer, tmp_path: Path) -> None:
    server.put("/v1/kv/watched/a", b"1")
    program = (
        f"import sys, tempfile; tempfile.tempdir = {str(tmp_path / 'missing')!r};"
        " from kvgossip.cli.main import main; sys.exit(main())"
    )
    argv = [sys.executable, "-c", program, "watch", "watched/", "--exec", "true", "--url", url_of(server)]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert (done.returncode, "Traceback" in done.stderr) == (ExitCode.FAILURE, False)
    assert "set TMPDIR" in done.stderr


@pytest.mark.linux
@pytest.mark.parametrize("size", [1, 500_000], ids=["buffered", "large"])
def test_a_full_directory_is_named(
    server: RunningServer, tmp_path: Path, capsys: Captured, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    (tmp_path / "a.env").write_text(f"a={'x' * size}\n")
    monkeypatch.setattr("kvgossip.tools.files.temporary.TemporaryFile", lambda: open("/dev/full", "w+b"))  # noqa: SIM115
    assert main(["import", str(tmp_path / "a.env"), "--url", url_of(server)]) == ExitCode.FAILURE
    assert "(No space left on device): set TMPDIR" in capsys.readouterr().err
