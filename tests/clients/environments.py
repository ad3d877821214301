"""Virtual environments with third-party packages, for tests that need other versions than the project has.

    environment = build_environment(tmp_path / "venv", "django==6.1.*")
    environment.run("-c", "import django, kvgossip")

An environment imports ``kvgossip`` from this checkout, but has none of the node's dependencies. It is
therefore what an application has after ``pip install ./client``. Packages come from pip's configured index.
If they cannot be installed, the test is skipped, or fails with ``CI=true``.
"""

import os
import subprocess
import sys
import tarfile
import venv
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from tests.faults.conftest import cannot_run

CHECKOUT = Path(__file__).parents[2]
TIMEOUT_S = 900


@dataclass(frozen=True, slots=True)
class Environment:
    """A virtual environment in ``directory``."""

    directory: Path

    @property
    def python(self) -> Path:
        return self.program("python")

    def program(self, name: str) -> Path:
        """The path of an installed command, such as ``gunicorn``."""
        return self.directory / "bin" / name

    def run(
        self, *arguments: str | Path, cwd: Path | None = None, env: Mapping[str, str] | None = None
    ) -> str:
        """Run ``python`` with these arguments and extra variables. Assert success and return its stdout."""
        result = subprocess.run(
            [self.python, *arguments],
            cwd=cwd or self.directory,
            env={**os.environ, **(env or {})},
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )
        assert result.returncode == 0, f"{result.stdout[-10_000:]}\n{result.stderr[-10_000:]}"
        return result.stdout

    def version(self, package: str) -> str:
        """The installed version of a package."""
        return self.run("-c", f"from importlib.metadata import version; print(version({package!r}))").strip()

    def unpack_source(self, package: str, *directories: str) -> Path:
        """Download the source distribution of an installed package, and return the root of its files.

        Only ``directories`` (such as ``tests/cache``) are unpacked.
        """
        downloads = self.directory / "sources" / package
        requirement = f"{package}=={self.version(package)}"
        _pip(self, "download", "--no-deps", "--no-binary", package, "--dest", str(downloads), requirement)
        (archive,) = downloads.glob("*.tar.gz")
        prefixes = tuple(f"{directory}/" for directory in directories)
        with tarfile.open(archive) as opened:
            members = [member for member in opened if member.name.partition("/")[2].startswith(prefixes)]
            opened.extractall(downloads, members)
        return downloads / members[0].name.partition("/")[0]


def build_environment(directory: Path, *requirements: str) -> Environment:
    """Create a virtual environment in ``directory`` with ``requirements`` and this checkout on its path."""
    venv.create(directory, symlinks=True)
    environment = Environment(directory)
    if requirements:
        _pip(environment, "install", "--no-compile", *requirements)
    packages = environment.run("-c", "import sysconfig; print(sysconfig.get_path('purelib'))").strip()
    (Path(packages) / "kvgossip-checkout.pth").write_text(f"{CHECKOUT}\n")
    return environment


def _pip(environment: Environment, command: str, *arguments: str) -> None:
    """Run the project's pip for ``environment``, which saves installing a pip into each one."""
    pip = [sys.executable, "-m", "pip", "--python", str(environment.python), "--disable-pip-version-check"]
    result = subprocess.run(
        [*pip, command, "--quiet", *arguments], capture_output=True, text=True, timeout=TIMEOUT_S
    )
    if result.returncode != 0:
        cannot_run(f"pip {command} {' '.join(arguments)} failed: {result.stderr[-2_000:]}")
