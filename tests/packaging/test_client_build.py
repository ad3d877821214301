"""Building ``kvgossip-client`` writes only to the directory ``client``."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.programs]
ROOT = Path(__file__).parents[2]


def test_the_build_leaves_nothing_in_the_root(tmp_path: Path) -> None:
    """Poetry would take the client's metadata for that of the full package."""
    for name in "client", "kvgossip":
        shutil.copytree(ROOT / name, tmp_path / name, ignore=shutil.ignore_patterns("__pycache__", "build"))
    command = [sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", "client/dist", "./client"]
    subprocess.run(command, cwd=tmp_path, check=True)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["client", "kvgossip"]
