"""Exports the source of an earlier commit from the git history, or explains why a checkout cannot."""

import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

PATHS = ("kvgossip", "pyproject.toml")


class MissingSourceError(Exception):
    """The checkout cannot provide a commit. The message names the cause and the remedy."""


def export_source(checkout: Path, commit: str, archive: Path, paths: Sequence[str] = PATHS) -> None:
    """Write ``paths`` as of ``commit`` to the tar file ``archive``. Raises ``MissingSourceError``."""
    if not (checkout / ".git").exists():
        raise MissingSourceError(f"{checkout} has no git history: run the tests in a full `git clone`")
    if shutil.which("git") is None:
        raise MissingSourceError("git is not installed")
    is_shallow = _git(checkout, "rev-parse", "--is-shallow-repository") == "true"
    if _git(checkout, "rev-list", "--ignore-missing", "--max-count=1", commit):
        _git(checkout, "archive", "--format=tar", f"--output={archive.absolute()}", commit, *paths)
    elif is_shallow:
        raise MissingSourceError(f"{checkout} is a shallow clone: run `git fetch --unshallow`")
    else:
        raise MissingSourceError(
            f"the history of {checkout} lacks commit {commit}: `git fetch` it from the project's repository"
        )


def _git(checkout: Path, *arguments: str) -> str:
    """Run git on the checkout's own repository, never on one that encloses it or that a git hook names."""
    environment = {name: value for name, value in os.environ.items() if name != "GIT_DIR"}
    environment["GIT_CEILING_DIRECTORIES"] = str(checkout.resolve().parent)
    result = subprocess.run(
        ["git", *arguments], cwd=checkout, env=environment, capture_output=True, text=True, check=False
    )
    if result.returncode:  # git's own message has the remedy, for example for ``safe.directory``
        raise MissingSourceError(f"`git {arguments[0]}` failed in {checkout}: {result.stderr.strip()}")
    return result.stdout.strip()
