"""Flags that are given more than once, and the settings of those that may be."""

from pathlib import Path

import pytest

from kvgossip.cli.main import main
from tests.cli.commands import Captured


@pytest.mark.parametrize(
    ("argv", "setting"),
    [
        ("--url http://ada:secret@a get k --url=b --url c", 'url = "c"'),
        ("list -o json --output plain", 'output = "plain"'),
    ],
)
def test_the_last_value_wins(capsys: Captured, argv: str, setting: str) -> None:
    assert main([*argv.split(), "--print-config"]) == 0
    out, err = capsys.readouterr()
    assert setting in out
    assert err == ""


@pytest.mark.parametrize(
    "argv",
    ["serve --tag a=1 --tag b=2", "run --prefix a/ --prefix b/", "list --mv --mv", "list -o json -o json"],
)
def test_a_flag_may_be_repeated_if_nothing_is_lost(capsys: Captured, argv: str) -> None:
    assert main([*argv.split(), "--print-config"]) == 0
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(("prefixes", "expected"), [(["a,b/"], '"a,b/"'), (["a/", "b/"], '["a/", "b/"]')])
@pytest.mark.parametrize("line_end", ["\n", "\r"])
def test_the_prefixes_of_run_survive_a_settings_file(
    capsys: Captured, tmp_path: Path, prefixes: list[str], expected: str, line_end: str
) -> None:
    file = tmp_path / "settings.toml"
    assert main(["run", *(f"--prefix={prefix}" for prefix in prefixes), "--print-config"]) == 0
    file.write_bytes(capsys.readouterr().out.replace("\n", line_end).encode())
    assert main(["run", "--config", str(file), "--print-config"]) == 0
    assert f"prefix = {expected}  # file" in capsys.readouterr().out
