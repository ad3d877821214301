"""A release's source comes from the git history, and a checkout that lacks it says how to get it."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.releases.release import Release
from tests.releases.source import MissingSourceError, export_source

pytestmark = pytest.mark.skipif(shutil.which("git") is None, reason="git is not installed")


def git(directory: Path, *arguments: str) -> str:
    command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *arguments]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=True).stdout.strip()


@pytest.fixture(autouse=True)
def default_git_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("GIT_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    monkeypatch.setenv("GIT_CONFIG_NOSYSTEM", "1")


@pytest.fixture
def origin(tmp_path: Path) -> Path:
    """A repository with two commits, in which each file contains "old" and then "new"."""
    directory = tmp_path / "origin"
    (directory / "kvgossip").mkdir(parents=True)
    git(directory, "init")
    for version in ("old", "new"):
        for name in ("kvgossip/__init__.py", "pyproject.toml"):
            (directory / name).write_text(version)
        git(directory, "add", ".")
        git(directory, "commit", "--message", version)
    return directory


@pytest.fixture
def old(origin: Path) -> Release:
    return Release("0.0.1", commit=git(origin, "rev-parse", "HEAD~"), software="0.0.1")


@pytest.fixture
def shallow(origin: Path, tmp_path: Path) -> Path:
    git(tmp_path, "clone", "--depth=1", origin.as_uri(), "shallow")
    return tmp_path / "shallow"


def test_a_shallow_clone_fails_in_ci_until_the_suggested_command_has_run(
    old: Release, shallow: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CI", "true")
    with pytest.raises((pytest.fail.Exception, pytest.skip.Exception)) as raised:
        old.build(tmp_path, checkout=shallow)
    assert raised.type is pytest.fail.Exception
    raised.match(r"release 0\.0\.1.*`git fetch --unshallow`")
    git(shallow, "fetch", "--unshallow")
    assert (old.build(tmp_path, checkout=shallow).directory / "kvgossip/__init__.py").read_text() == "old"


def test_a_shallow_clone_skips_with_a_warning_outside_ci(
    old: Release, shallow: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("CI", raising=False)
    remedy = "git fetch --unshallow"
    with pytest.warns(UserWarning, match=remedy), pytest.raises(pytest.skip.Exception, match=remedy):
        old.build(tmp_path, checkout=shallow)


def test_a_repository_with_another_history_names_the_missing_commit(old: Release, tmp_path: Path) -> None:
    git(tmp_path, "init", "empty")
    with pytest.raises(MissingSourceError, match=f"lacks commit {old.commit}: `git fetch` it"):
        export_source(tmp_path / "empty", old.commit, tmp_path / "source.tar")


def test_an_enclosing_repository_is_not_mistaken_for_the_checkouts_own(
    old: Release, shallow: Path, tmp_path: Path
) -> None:
    (checkout := shallow / "unpacked").mkdir()
    with pytest.raises(MissingSourceError, match="`git clone`"):
        export_source(checkout, old.commit, tmp_path / "source.tar")
    (checkout / ".git").mkdir()
    with pytest.raises(MissingSourceError, match="`git rev-parse` failed"):
        export_source(checkout, old.commit, tmp_path / "source.tar")


def test_another_users_repository_gets_the_advice_of_git(
    old: Release, origin: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GIT_TEST_ASSUME_DIFFERENT_OWNER", "1")
    with pytest.raises(MissingSourceError, match=r"--add safe\.directory"):
        export_source(origin, old.commit, tmp_path / "source.tar")


def test_a_missing_git_is_named(
    old: Release, origin: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(MissingSourceError, match="not installed"):
        export_source(origin, old.commit, tmp_path / "source.tar")
