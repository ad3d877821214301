"""``kvgossip repair`` on corrupt, intact and locked data directories."""

from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.store.rocks.schema import Family
from kvgossip.store.rocks.store import RocksStore
from tests.store.rocks.test_repair import KEYS, SEED, fill, flip_bit


def test_repair_lists_the_lost_rows(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    fill(tmp_path)
    flip_bit(tmp_path, Family.ENTRIES, 0.3)
    assert main(["repair", "--data-dir", str(tmp_path)]) == ExitCode.OK
    out = capsys.readouterr().out
    assert "1 damaged region" in out
    assert "lost: 'k0" in out
    assert (tmp_path / "DAMAGED" / "CURRENT").exists()


def test_repair_of_an_intact_directory_keeps_every_row(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    fill(tmp_path)
    assert main(["repair", "--data-dir", str(tmp_path)]) == ExitCode.OK
    assert f"{len(KEYS):,} rows kept, 0 lost" in capsys.readouterr().out


def test_a_directory_in_use_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    fill(tmp_path)
    store = RocksStore(tmp_path, SEED)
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
