"""Every test belongs to a suite, however the cases are divided."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.processes import ROOT

pytestmark = pytest.mark.long

SAMPLED = "@pytest.mark.sampled(2)\n@pytest.mark.parametrize('n', range(7))\ndef test(n): ..."
LONG = "pytestmark = pytest.mark.long\ndef test(): ..."


def collect(folder: Path, markers: str) -> set[str]:
    command = [sys.executable, "-m", "pytest", "-c", "pyproject.toml", "-p", "tests.conftest"]
    flags = ["--collect-only", "--rootdir", folder, "-m", markers, folder]
    output = subprocess.check_output([*command, *flags], cwd=ROOT, text=True)
    return {line for line in output.splitlines() if "::" in line}


def test_the_long_suite_runs_exactly_what_the_quick_suite_leaves_out(tmp_path: Path) -> None:
    (tmp_path / "test_sampled.py").write_text(f"import pytest\n{SAMPLED}\n")
    (tmp_path / "test_long.py").write_text(f"import pytest\n{LONG}\n")
    quick, long = collect(tmp_path, "not long and not faults"), collect(tmp_path, "long")
    assert (len(quick), len(long), len(quick | long)) == (2, 6, 8)
