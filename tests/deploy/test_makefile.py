"""make finds a supported Python, keeps a working environment, and replaces a broken one.

The environments are real, but pip is a stub, so no package index is needed.
"""

import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
TOOLS = ("make", "sh", "dirname", "find", "flock", "grep", "head", "ls", "mkdir", "rm", "rmdir", "touch")
PACKAGES = f".venv/lib/python3.{sys.version_info.minor}/site-packages"
TOO_OLD = "sys.version_info = (3, 14, 9)"
UNUSABLE = {
    "too old": TOO_OLD,
    "free-threaded": "sys.abiflags = 't'",
    "PyPy": "import platform; platform.python_implementation = lambda: 'PyPy'",
    "no sqlite3": "sys.modules.update(sqlite3=None)",
    "no ensurepip": "sys.modules.update(ensurepip=None, pip=None)",
}
PYTHON = """#!/bin/sh
case "$1 $2" in
    -c*) exec "{real}" -c "import sys; sys.executable = '$0'; {disguise}
$2" ;;
    "-m pip")
        [ -z "$KILL" ] || {{ kill -9 $PPID; exit; }}
        echo "#!$PWD/.venv/bin/python" >.venv/bin/pip
        cd {packages} && mkdir pip-1.dist-info && touch pip.py kvgossip.py pip-1.dist-info/INSTALLER
        echo pip.py,, >pip-1.dist-info/RECORD ;;
    *) exec "{real}" "$@" ;;
esac
"""


@dataclass
class Machine:
    home: Path
    checkout: Path

    def add_python(self, name: str, disguise: str = "") -> None:
        path = self.home / "bin" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(PYTHON.format(real=sys.executable, disguise=disguise, packages=PACKAGES))
        path.chmod(0o755)

    def make(self, *words: str, fails: bool = False, **variables: str) -> str:
        environment = {"PATH": str(self.home / "bin"), "HOME": str(self.home), **variables}
        command = ["make", "--silent", *(words or [".venv/bin/python"])]
        result = subprocess.run(command, cwd=self.checkout, env=environment, capture_output=True, text=True)
        assert bool(result.returncode) == fails, result.stdout + result.stderr
        return result.stdout + result.stderr


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    (tmp_path / "bin").mkdir()
    for tool in filter(None, map(shutil.which, TOOLS)):
        (tmp_path / "bin" / Path(tool).name).symlink_to(tool)
    checkout = tmp_path / "a checkout"
    shutil.copytree(ROOT / "scripts", checkout / "scripts", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("Makefile", "pyproject.toml"):
        shutil.copy(ROOT / name, checkout)
    return Machine(tmp_path, checkout)


@pytest.fixture
def installed(machine: Machine) -> Machine:
    machine.add_python("python3")
    machine.make()
    (machine.checkout / ".venv/.installed").touch()
    return machine


@pytest.mark.slow
@pytest.mark.parametrize("kind", UNUSABLE)
def test_make_names_the_supported_versions_until_one_is_installed(machine: Machine, kind: str) -> None:
    machine.add_python("python3", UNUSABLE[kind])
    assert "Python 3.15" in machine.make("demo", fails=True)
    assert not (machine.checkout / ".venv").exists()
    machine.add_python("python3.16")
    assert "bin/python3.16 ..." in machine.make()


@pytest.mark.slow
def test_a_killed_attempt_does_not_spoil_the_next(machine: Machine) -> None:
    machine.add_python("python3")
    machine.make(KILL="1", fails=True)
    assert "incomplete" in machine.make()


def test_only_a_virtual_environment_is_deleted(installed: Machine) -> None:
    for target in ("setup", "clean"):
        assert "virtual environment" in installed.make(target, "VENV=scripts", fails=True)
    installed.make("clean")
    assert sorted(os.listdir(installed.checkout)) == ["Makefile", "pyproject.toml", "scripts"]
