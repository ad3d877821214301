"""A cache of third-party downloads outside the repository, which may be deleted at any time.

The cache is ``kvgossip/test-downloads`` in ``$XDG_CACHE_HOME`` or ``~/.cache``. The name of each folder in it
includes a hash of the pins, so changing a version installs that part again. If something cannot be installed,
the test is skipped, or fails with ``CI=true``.
"""

import fcntl
import os
import shutil
import subprocess
from collections.abc import Callable, Sequence
from hashlib import sha256
from pathlib import Path

from tests.faults.conftest import cannot_run, need

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kvgossip" / "test-downloads"
TIMEOUT_S = 600


def cached(name: str, pins: Sequence[str], install: Callable[[Path], None]) -> Path:
    """Have ``install`` create a folder, unless it is already there. Parallel workers wait for each other."""
    directory = CACHE / f"{name}-{sha256(' '.join(pins).encode()).hexdigest()[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with directory.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / ".ready").exists():
            shutil.rmtree(directory, ignore_errors=True)
            install(directory)
            (directory / ".ready").touch()
    return directory


def debian_files(package: str) -> Path:
    """Unpack a Debian package without installing it or its dependencies, and return the root of its files.

    This needs apt's index (``apt-get update``), but not root.
    """

    def install(directory: Path) -> None:
        need("apt-get", "dpkg-deb")
        directory.mkdir()
        run_installer("apt-get", "-oAcquire::Retries=3", "download", package, cwd=directory)
        (archive,) = directory.glob("*.deb")
        run_installer("dpkg-deb", "--extract", archive, directory)
        archive.unlink()

    return cached("debian", [package], install)


def install_from_conda_forge(directory: Path, *packages: str) -> None:
    need("micromamba")
    channel = ("--override-channels", "--channel", "conda-forge")
    with (CACHE / "micromamba.lock").open("w") as lock:  # concurrent runs would share a package cache
        fcntl.flock(lock, fcntl.LOCK_EX)
        run_installer("micromamba", "create", "--yes", "--quiet", "--prefix", directory, *channel, *packages)


def run_installer(*command: str | Path, cwd: Path | None = None) -> str:
    """Run a command that the test cannot do without, and return its stdout."""
    result = subprocess.run(
        command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_S
    )
    if result.returncode != 0:
        cannot_run(
            f"{' '.join(map(str, command))} failed: {result.stdout[-1_000:]}\n{result.stderr[-2_000:]}"
        )
    return result.stdout
