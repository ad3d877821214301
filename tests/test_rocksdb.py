"""Tests are skipped for a missing rocksdict only on a Python that cannot have it."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.processes import ROOT
from tests.rocksdb import NO_ROCKSDICT

pytestmark = pytest.mark.long

PYTEST_WITHOUT_ROCKSDICT = """
import sys, pytest
from unittest.mock import patch

sys.modules["rocksdict"] = None
with patch("sys.version_info", (3, int(sys.argv.pop(1)))):
    import tests.rocksdb
sys.exit(pytest.main())
"""
TESTS = """
import pytest
from tests.rocksdb import needs_rocksdict, require_rocksdict

@needs_rocksdict
def test_marked(): import rocksdict

def test_required(): require_rocksdict(); import rocksdict

@pytest.mark.parametrize("n", [*(pytest.param(n, marks=needs_rocksdict) for n in range(9)), None])
def test_cases(n): assert n is None
"""


def run_pytest(folder: Path, minor: int, source: str, *modules: str) -> subprocess.CompletedProcess[str]:
    """Run ``modules`` of this suite, or else ``source``, on what looks like Python 3.``minor``."""
    (folder / "test_example.py").write_text(source)
    command = [sys.executable, "-c", PYTEST_WITHOUT_ROCKSDICT, str(minor), "-c", "pyproject.toml"]
    flags = ["-p", "no:cacheprovider", "--brief", "--no-skips", "--one-case", "--basetemp", folder / "temp"]
    paths = modules or ["-p", "tests.conftest", folder / "test_example.py"]
    return subprocess.run([*command, *flags, *paths], cwd=ROOT, capture_output=True, text=True)


def test_the_last_lines_say_what_was_skipped_and_why(tmp_path: Path) -> None:
    done = run_pytest(tmp_path, 15, "", "tests/store/rocks/test_scans.py", "tests/store/test_reseed.py")
    assert done.returncode == 0, done.stdout + done.stderr
    tests, modules, _ = done.stdout.splitlines()[-3:]
    assert tests.endswith(f" skipped: {NO_ROCKSDICT}")
    assert modules == f"1 skipped: whole modules of tests/store/rocks, because {NO_ROCKSDICT}"


def test_one_case_is_one_that_can_run(tmp_path: Path) -> None:
    assert "1 passed, 2 skipped" in run_pytest(tmp_path, 15, TESTS).stdout


@pytest.mark.parametrize("body", ["pytest.skip('needs fish')", "import rocksdict"])
def test_other_skips_and_unexpected_imports_still_fail(tmp_path: Path, body: str) -> None:
    done = run_pytest(tmp_path, 15, f"{TESTS}\ndef test_other(): {body}\n")
    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert "test_other" in done.stdout


def test_missing_rocksdict_fails_on_a_python_that_has_a_wheel(tmp_path: Path) -> None:
    done = run_pytest(tmp_path, 14, TESTS)
    assert done.returncode != 0
    assert "import of rocksdict halted" in done.stdout + done.stderr
