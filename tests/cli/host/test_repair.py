"""``kvgossip repair`` on corrupt, intact and locked data directories."""

from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.store.directory.files import DATABASE
from kvgossip.store.sqlite.opening import open_directory
from tests.store.rows import SEED
from tests.store.test_repair import KEYS, ROWS, fill, flip_bit_in


def test_repair_lists_the_lost_rows(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    fill(tmp_path)
    flip_bit_in(tmp_path / DATABASE, ROWS[KEYS[300]])
    assert main(["repair", "--data-dir", str(tmp_path)]) == ExitCode.OK
    out = capsys.readouterr().out
    assert "1 damaged region" in out
    assert "lost: 'k0300'" in out
    assert (tmp_path / "DAMAGED" / DATABASE).exists()


def test_repair_of_an_intact_directory_keeps_every_row(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    fill(tmp_path)
    assert main(["repair", "--data-dir", str(tmp_path)]) == ExitCode.OK
    assert f"{len(KEYS):,} rows kept, 0 lost" in capsys.readouterr().out


def test_a_directory_in_use_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    fill(tmp_path)
    store = open_directory(tmp_path, SEED)
    assert main(["repair", "--data-dir", str(tmp_path)]) == ExitCode.FAILURE
    assert "in use" in capsys.readouterr().err
    store.close()


def test_a_second_repair_keeps_the_files_of_the_first(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    fill(tmp_path)
    assert main(["repair", "--data-dir", str(tmp_path)]) == ExitCode.OK
    assert capsys.readouterr().err == ""
    first = {file.name: file.read_bytes() for file in (tmp_path / "DAMAGED").iterdir()}
    assert main(["repair", "--data-dir", str(tmp_path)]) == ExitCode.OK
    assert {file.name: file.read_bytes() for file in (tmp_path / "DAMAGED.1").iterdir()} == first
    assert "DAMAGED.1" in capsys.readouterr().err
