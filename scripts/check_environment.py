"""Checks the virtual environment that runs this script, for ``environment.sh``.

If the environment must be replaced, it prints the reason and exits with 3. It writes nothing to a sound one.
"""

import csv
import re
import subprocess
import sys
import sysconfig
from importlib.util import find_spec
from pathlib import Path

VENV = Path(sys.prefix)
PACKAGES = Path(sysconfig.get_path("purelib"))


def find_defect() -> str | None:
    if not PACKAGES.is_dir():
        return "it has no packages for its version of Python"
    if was_moved():
        return "it was moved or copied"
    if not is_ready() and not all(map(is_complete, PACKAGES.glob("[!~]*.dist-info"))):
        return "an installation was interrupted"
    return None


def was_moved() -> bool:
    """Whether the installed commands name the interpreter of another directory."""
    for command in (VENV / "bin/pip", VENV / "bin/kvgossip"):
        found = command.exists() and re.search(r"""(?:#!|exec' ["']?)(/.*)/bin/python""", command.read_text())
        if found and not (Path(found[1]).exists() and VENV.samefile(found[1])):
            return True
    return False


def is_ready() -> bool:
    """Whether the last installation finished, and no package has been added or removed since."""
    timestamp = VENV / ".ready"
    return timestamp.exists() and timestamp.stat().st_mtime > PACKAGES.stat().st_mtime


def is_complete(metadata: Path) -> bool:
    """Whether a package has all its files. pip writes INSTALLER last, but trusts any metadata it finds."""
    if not all((metadata / name).exists() for name in ("INSTALLER", "RECORD")):
        return False
    rows = csv.reader((metadata / "RECORD").read_text(encoding="utf-8").splitlines())
    return all((PACKAGES / row[0]).exists() for row in rows if row and not row[0].endswith(".pyc"))


def ensure_pip() -> bool:
    command = [sys.executable, "-Im", "ensurepip", "--default-pip"]
    return (
        any(PACKAGES.glob("pip-*.dist-info")) or not subprocess.run(command, capture_output=True).returncode
    )


def main() -> int:
    if (defect := find_defect()) or not ensure_pip():
        print(defect or "it has no pip")
        return 3
    if (VENV / ".installed").exists() and not find_spec("kvgossip"):  # the checkout has moved away from it
        (VENV / "pyvenv.cfg").touch()  # so that make installs again
    return 0


if __name__ == "__main__":
    sys.exit(main())
