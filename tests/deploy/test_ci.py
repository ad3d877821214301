"""``.ci/run`` with stand-ins for the programs that it calls."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.docs.markdown import ROOT

SCRIPT = ROOT / ".ci/run"
pytestmark = pytest.mark.skipif(not SCRIPT.exists(), reason="the source distribution has no .ci")


def run_ci(
    folder: Path, *suites: str, failing: str = ""
) -> tuple[subprocess.CompletedProcess[str], list[str]]:
    """The result, and the calls of make. The target ``failing`` exits with 3."""
    calls = folder / "calls"
    calls.touch()
    make = f'echo "$1 $PYTEST_FLAGS" >> {calls}; [ "$1" != "{failing}" ] || exit 3'
    for name, script in {"make": make, "git": "", "apt-get": "", "python3": ""}.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)
    environment = {"PATH": f"{folder}:{os.environ['PATH']}", "PYTHON": "python3"}
    done = subprocess.run([SCRIPT, *suites], env=environment, capture_output=True, text=True, check=False)
    return done, calls.read_text().splitlines()


def test_only_the_named_suites_run_and_each_prints_its_duration(tmp_path: Path) -> None:
    done, calls = run_ci(tmp_path, "core", "gate")
    assert (done.returncode, calls) == (0, ["test-core --durations=25", "gate --durations=25"])
    assert "core: passed in " in done.stdout
    assert "gate: passed in " in done.stdout


@pytest.mark.parametrize("name", ["fault", "", "gate test"])
def test_an_unknown_suite_is_refused_before_anything_runs(tmp_path: Path, name: str) -> None:
    done, calls = run_ci(tmp_path, "gate", name)
    assert (done.returncode, calls) == (2, [])
    assert f"unknown suite '{name}': choose from gate test long" in done.stderr


def test_a_failing_suite_ends_the_run(tmp_path: Path) -> None:
    done, calls = run_ci(tmp_path, "gate", "core", failing="gate")
    assert (done.returncode, calls) == (3, ["gate --durations=25"])
    assert "gate: FAILED in " in done.stdout
