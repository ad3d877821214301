"""Installs the third-party suites and programs, at pinned versions, into a cache outside the repository.

Packages come from wherever pip, npm, apt and micromamba are configured to get them; ``$DEBIAN_MIRROR``
overrides apt's mirror. ``tests.clients.downloads`` describes the cache.
"""

import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.clients.downloads import cached, install_from_conda_forge, run_installer
from tests.clients.environments import Environment, build_environment
from tests.faults.conftest import cannot_run, need

HERE = Path(__file__).parent

PYTHON = "python=3.15"
TRAEFIK = "traefik=3.7.1"
NODE_PACKAGES = (
    "express@5.3.0",
    "express-session@1.19.0",
    "redis@6.4.0",
    "connect-redis@9.0.0",
    "ioredis@6.2.0",
    "connect-redis-8@npm:connect-redis@8.1.0",  # the last release that supports ioredis
)
NODE_PROGRAMS_IN_CI = (
    "@socket.io/redis-adapter@8.3.0",
    "ioredis@6.2.0",
    "rate-limiter-flexible@11.7.1",
    "socket.io@4.8.4",
    "socket.io-client@4.8.4",
)
NODE_PROGRAMS = (
    *NODE_PROGRAMS_IN_CI,
    "@fastify/rate-limit@11.3.0",
    "@keyv/redis@5.1.6",
    "express@5.3.0",
    "express-rate-limit@8.7.6",
    "fastify@5.12.10",
    "keyv@5.6.0",
    "rate-limit-redis@6.0.1",
    "redis@6.4.0",
    "redis-commander@0.9.0",
)
PYTHON_PROGRAMS_IN_CI = ("django-redis", "django-ratelimit", "Flask-Limiter")
DEBIAN_RELEASE = "trixie"
DEBIAN_KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
VALKEY_ARCHIVE = "valkey_8.1.1+dfsg1.orig.tar.xz"  # the same file in every Debian revision of 8.1.1


def python_environment() -> Environment:
    """A Python with the packages of ``lists/requirements.txt``."""
    requirements = HERE / "lists" / "requirements.txt"

    def install(directory: Path) -> None:
        install_from_conda_forge(directory, PYTHON, "pip")
        run_installer(
            directory / "bin/python", "-m", "pip", "install", "--no-compile", "--requirement", requirements
        )

    return Environment(cached("python", [PYTHON, requirements.read_text()], install))


def python_tests(package: str) -> Path:
    """The ``tests`` folder from the source distribution of a package in ``python_environment``."""
    environment = python_environment()

    def install(directory: Path) -> None:
        environment.unpack_source(package, "tests").rename(directory)

    return cached(f"{package}-tests", [environment.version(package)], install) / "tests"


def python_programs(*names: str) -> Environment:
    """A Python with these packages of ``lists/program-versions.txt``, or by default with all of them."""
    versions = HERE / "lists" / "program-versions.txt"
    requirements = (f"--constraint={versions}", *names) if names else (f"--requirement={versions}",)

    def install(directory: Path) -> None:
        build_environment(directory, *requirements)

    return Environment(cached("programs", [sys.version, versions.read_text(), *names], install))


def node_modules(packages: Sequence[str] = NODE_PACKAGES) -> Path:
    """The folder that holds these npm packages."""
    need("node", "npm")

    def install(directory: Path) -> None:
        run_installer(
            "npm",
            "install",
            "--prefix",
            directory,
            "--no-fund",
            "--no-audit",
            "--ignore-scripts",
            *packages,
        )

    return cached("node", packages, install) / "node_modules"


def traefik() -> Path:
    """The Traefik executable."""
    directory = cached("traefik", [TRAEFIK], lambda directory: install_from_conda_forge(directory, TRAEFIK))
    return directory / "bin/traefik"


def valkey_tests() -> Path:
    """The ``tests`` folder from Debian's source package of Valkey."""

    def install(directory: Path) -> None:
        downloads = directory / "downloads"
        _download_debian_source(downloads, "valkey")
        run_installer("tar", "-xf", downloads / VALKEY_ARCHIVE, "-C", directory, "--strip-components=1")
        shutil.rmtree(downloads)

    return cached("valkey", [VALKEY_ARCHIVE], install) / "tests"


def _download_debian_source(directory: Path, package: str) -> None:
    """Download a source package with a private apt state, so that root is not needed."""
    need("apt-get", "xz")
    (directory / "lists/partial").mkdir(parents=True)
    sources = directory / "sources.list"
    sources.write_text(f"deb-src [signed-by={DEBIAN_KEYRING}] {_debian_mirror()} {DEBIAN_RELEASE} main\n")
    apt = [
        "apt-get",
        f"-oDir::Etc::SourceList={sources}",
        f"-oDir::Etc::SourceParts={os.devnull}",
        f"-oDir::State::Lists={directory / 'lists'}",
        f"-oDir::Cache={directory}",
        "-oAcquire::Retries=3",
    ]
    run_installer(*apt, "update", "--error-on=any")
    run_installer(*apt, "source", "--download-only", package, cwd=directory)


def _debian_mirror() -> str:
    if tracker := os.environ.get("DEBIAN_MIRROR"):
        return tracker
    mirrors = run_installer("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
    if not mirrors:
        cannot_run("apt knows no Debian mirror; run apt-get update, or set DEBIAN_MIRROR")
    return mirrors[0]
