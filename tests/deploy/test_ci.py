"""``.ci/run`` with stand-ins for the programs that it calls."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.deploy.documents import at, load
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


def test_only_the_named_suites_run_and_each_prints_its_duration(tmp_path: Path) -> None:
    result, calls = run_ci(tmp_path, "core", "gate")
    assert (result.returncode, calls) == (0, ["test-core --durations=25", "gate --durations=25"])
    assert "core: passed in " in result.stdout
    assert "gate: passed in " in result.stdout


@pytest.mark.parametrize("name", ["fault", "", "gate test"])
def test_unknown_suite_is_rejected_before_anything_runs(tmp_path: Path, name: str) -> None:
    result, calls = run_ci(tmp_path, "gate", name)
    assert (result.returncode, calls) == (2, [])
    assert f"unknown suite '{name}': choose from sim mutants gate " in result.stderr


def test_a_failing_suite_fails_the_run_but_the_others_still_run(tmp_path: Path) -> None:
    result, calls = run_ci(tmp_path, "core", "package", failing="test-core")
    assert (result.returncode, calls) == (3, ["test-core --durations=25", "test-package --durations=25"])


@pytest.mark.parametrize("suite", ["core", pytest.param("sim", marks=pytest.mark.linux)])
def test_the_end_of_the_log_names_the_failed_tests(tmp_path: Path, suite: str) -> None:
    before = 'echo "E   assert $1"; echo "FAILED tests/test_a.py::$1"; seq 100'
    result, _ = run_ci(tmp_path, suite, "package", failing=f"test-{suite}", before=before)
    end = "\n".join(result.stdout.splitlines()[-10:])
    assert f"E   assert test-{suite}\nFAILED tests/test_a.py::test-{suite}\n" in end
    assert "test-package" not in end


@pytest.mark.parametrize(
    ("suite", "is_shallow", "fetches"),
    [
        ("long", True, True),
        ("faults", True, True),
        ("clients", True, True),
        ("long", False, False),
        ("gate", True, False),
    ],
)
def test_a_shallow_clone_fetches_the_history_if_a_suite_needs_it_and_survives_a_failure(
    tmp_path: Path, suite: str, is_shallow: bool, fetches: bool
) -> None:
    git = f'case $1 in rev-parse) echo {str(is_shallow).lower()};; *) echo "git $*"; exit 1;; esac'
    environment = install_stand_ins(tmp_path, {"git": git, "id": "echo 0", "make": ""})
    result = subprocess.run([SCRIPT, suite], env=environment, capture_output=True, text=True, check=True)
    assert ("git fetch --quiet --unshallow" in result.stdout) == fetches
    assert ("could not fetch the history" in result.stderr) == fetches
    assert f"{suite}: passed in " in result.stdout


def test_a_failing_gate_ends_the_run(tmp_path: Path) -> None:
    result, calls = run_ci(tmp_path, "gate", "core", failing="gate")
    assert (result.returncode, calls) == (3, ["gate --durations=25"])
    assert "gate: FAILED in " in result.stdout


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
def test_a_failing_gate_stops_the_simulations(tmp_path: Path) -> None:
    os.mkfifo(started := tmp_path / "started")
    os.mkfifo(alive := tmp_path / "alive")
    reader = os.open(alive, os.O_RDONLY | os.O_NONBLOCK)
    before = f"case $1 in test-sim) exec 3>{alive}; echo >{started}; sleep 1000;; gate) cat {started};; esac"
    result, _ = run_ci(tmp_path, "sim", "gate", failing="gate", before=before)
    assert result.returncode == 3
    os.set_blocking(reader, True)
    with open(reader) as pipe:
        assert pipe.read() == ""  # returns once the suite and its children have exited


@pytest.mark.linux
def test_other_suites_wait_for_the_containers_and_report_their_failure(tmp_path: Path) -> None:
    result, calls = run_ci(tmp_path, "image", "core", failing="test-image")
    assert result.returncode == 3
    assert [call.split()[0] for call in calls] == ["setup", "test-image", "test-core"]
    assert result.stdout.index("== image: FAILED in ") < result.stdout.index("== core: passed in ")


@pytest.mark.linux
def test_the_workflow_starts_an_engine_although_that_of_the_runner_answers(tmp_path: Path) -> None:
    (workflow,) = (ROOT / ".github/workflows").iterdir()
    step = str(at(load(workflow), "jobs", "suite", "steps", -1, "run")).replace(
        "${{ matrix.suite }}", "image"
    )
    programs = {
        "id": "echo 0",
        "mktemp": f"command -p mktemp -d {tmp_path}/XXXXXX",
        "dockerd": f'echo "$@" >{tmp_path}/engine; exec tail -f /dev/null',
        "docker": f'[ -z "$DOCKER_HOST" ] || grep -qF -- "--host $DOCKER_HOST " {tmp_path}/engine',
        "make": "docker info",
    }
    environment = install_stand_ins(tmp_path, programs)
    subprocess.run(["sh", "-ec", step], cwd=ROOT, env=environment, capture_output=True, check=True)
    assert (tmp_path / "engine").exists()
