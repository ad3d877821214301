"""``.ci/run`` with stand-ins for the programs that it calls."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.docs.markdown import ROOT

SCRIPT = ROOT / ".ci/run"
pytestmark = pytest.mark.skipif(not SCRIPT.exists(), reason="the source distribution has no .ci")


def install_stand_ins(directory: Path, scripts: dict[str, str]) -> dict[str, str]:
    """Return an environment in which these scripts replace programs, and the installers do nothing."""
    others = ("git", "apt-get", "python3", "node", "docker", "debootstrap")
    for name, script in (dict.fromkeys(others, "") | scripts).items():
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)
    return {"PATH": f"{directory}:{os.environ['PATH']}", "PYTHON": "python3"}


def run_ci(
    directory: Path, *suites: str, failing: str = "", before: str = ""
) -> tuple[subprocess.CompletedProcess[str], list[str]]:
    """The result, and the calls of make. Each runs ``before``, and the target ``failing`` exits with 3."""
    calls = directory / "calls"
    calls.touch()
    make = f'{before}\necho "$1 $PYTEST_FLAGS" >> {calls}; [ "$1" != "{failing}" ] || exit 3'
    environment = install_stand_ins(directory, {"make": make})
    result = subprocess.run([SCRIPT, *suites], env=environment, capture_output=True, text=True, check=False)
    return result, calls.read_text().splitlines()


def test_a_failing_suite_fails_the_run_but_the_others_still_run(tmp_path: Path) -> None:
    result, calls = run_ci(tmp_path, "sweep", "package", failing="test-sweep")
    assert (result.returncode, calls) == (3, ["test-sweep --durations=25", "test-package --durations=25"])


def test_a_failing_gate_ends_the_run(tmp_path: Path) -> None:
    result, calls = run_ci(tmp_path, "gate", "sweep", failing="gate")
    assert (result.returncode, calls) == (3, ["gate --durations=25"])
    assert "gate: FAILED in " in result.stdout


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize(("failing", "code", "outcome"), [("", 0, "passed"), ("test-sim", 3, "FAILED")])
def test_the_simulations_run_beside_the_later_suites_and_decide_the_result(
    tmp_path: Path, failing: str, code: int, outcome: str
) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")  # blocks each of the two suites until the other one runs
    before = f"case $1 in test-sim) cat {pipe};; gate) echo seeds ran >{pipe};; esac"
    result, _ = run_ci(tmp_path, "sim", "gate", failing=failing, before=before)
    assert result.returncode == code
    assert f"seeds ran\n== sim: {outcome} in " in result.stdout


@pytest.mark.linux
def test_other_suites_wait_for_the_containers_and_report_their_failure(tmp_path: Path) -> None:
    result, calls = run_ci(tmp_path, "image", "sweep", failing="test-image")
    assert result.returncode == 3
    assert [call.split()[0] for call in calls] == ["setup", "test-image", "test-sweep"]
    assert result.stdout.index("== image: FAILED in ") < result.stdout.index("== sweep: passed in ")
