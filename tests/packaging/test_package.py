"""The package as users get it: complete, with links that work, and ready to serve where it is installed.

These tests build it and install it with pip, which asks a package index: ``make test-package``.
"""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import venv
import zipfile
from email import message_from_bytes
from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import NodeProcess, free_addresses
from tests.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.programs]

ROOT = Path(__file__).parents[2]
NOT_PACKED = (".ci", ".github", ".gitignore")
MADE_BY_THE_BUILD = re.compile(r"PKG-INFO|setup\.cfg|kvgossip\.egg-info/.*")
ENVIRONMENT = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
"""Omits ``PYTHONPATH``, so that imports use the installed package and not the checkout."""


def run(*command: object, cwd: Path | None = None) -> str:
    words = [str(part) for part in command]
    result = subprocess.run(words, capture_output=True, text=True, env=ENVIRONMENT, cwd=cwd)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def pip(environment: Path, *arguments: object) -> str:
    """Run the project's pip for a virtual environment, which saves installing a pip into each one."""
    return run(sys.executable, "-m", "pip", "--python", environment / "bin/python", *arguments)


def repository_files(*folders: str) -> set[str]:
    """The files that the repository has, or will have with the next commit."""
    command = ("git", "-C", ROOT, "ls-files", "--cached", "--others", "--exclude-standard")
    return set(run(*command, *folders).splitlines())


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The source distribution, and the wheel that was built from it."""
    directory = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "build", "--outdir", directory, ROOT)
    return directory


@pytest.fixture(scope="module")
def sdist(dist: Path) -> Path:
    (found,) = dist.glob("*.tar.gz")
    return found


@pytest.fixture(scope="module")
def wheel(dist: Path) -> Path:
    (found,) = dist.glob("*.whl")
    return found


@pytest.fixture(scope="module")
def client_wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel that ``pip install ./client`` builds."""
    directory = tmp_path_factory.mktemp("client")
    run(sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", directory, ROOT / "client")
    (found,) = directory.glob("*.whl")
    return found


@pytest.fixture(scope="module")
def dependencies(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with everything that pip installs along with the wheel, but without kvgossip itself."""
    directory = tmp_path_factory.mktemp("dependencies")
    run(sys.executable, "-m", "pip", "install", "--no-compile", "--target", directory, wheel)
    for path in list(directory.glob("kvgossip*")):
        shutil.rmtree(path)
    return directory


@pytest.fixture
def environment(dependencies: Path, tmp_path: Path) -> Path:
    """A new virtual environment that has only the declared dependencies."""
    venv.create(tmp_path / "venv", symlinks=True)
    (packages,) = (tmp_path / "venv").glob("lib/*/site-packages")
    (packages / "dependencies.pth").write_text(f"{dependencies}\n")
    return tmp_path / "venv"


def test_the_source_distribution_has_what_the_repository_has(sdist: Path) -> None:
    with tarfile.open(sdist) as packed:
        names = {member.name.partition("/")[2] for member in packed if member.isfile()}
    assert {
        name for name in names if not MADE_BY_THE_BUILD.fullmatch(name)
    } == repository_files() - repository_files(*NOT_PACKED)


def test_the_wheel_has_the_package_and_nothing_else(wheel: Path) -> None:
    names = {name for name in zipfile.ZipFile(wheel).namelist() if ".dist-info/" not in name}
    assert names == repository_files("kvgossip")
    assert "kvgossip/py.typed" in names


def test_the_wheel_has_no_test_apparatus(wheel: Path) -> None:
    apparatus = re.compile(r"^tests/|checker|mutant|glomers|/sim/.*(scenario|fault|workload|oracle)")
    assert [name for name in zipfile.ZipFile(wheel).namelist() if apparatus.search(name)] == []


def test_the_simulations_for_users_run_without_the_checkout(
    wheel: Path, environment: Path, tmp_path: Path
) -> None:
    pip(environment, "install", "--no-compile", wheel)
    for command in ("sim spread --nodes 10 --seeds 1", "bench partition --simulate --keys 20 --duration 1s"):
        run(environment / "bin/kvgossip", *command.split(), cwd=tmp_path)


def test_every_link_of_the_description_leads_somewhere_on_a_package_index(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as packed:
        (metadata,) = (name for name in packed.namelist() if name.endswith(".dist-info/METADATA"))
        description = message_from_bytes(packed.read(metadata)).get_payload()
    assert isinstance(description, str)
    assert description.strip()
    assert "\n!" not in description, "the remains of an image"
    assert not [link for link in re.findall(r"\]\((.*?)\)", description) if not link.startswith("https://")]


@pytest.mark.parametrize("form", [pytest.param("checkout", marks=pytest.mark.nightly), "sdist", "wheel"])
def test_a_node_serves_where_it_was_installed(
    form: str, request: pytest.FixtureRequest, environment: Path, tmp_path: Path
) -> None:
    source = ROOT if form == "checkout" else request.getfixturevalue(form)
    pip(environment, "install", "--no-compile", source)
    kvgossip = environment / "bin/kvgossip"
    api, peer = free_addresses(2)
    serve = [*("env", "-u", "PYTHONPATH", str(kvgossip), "serve"), *("--listen", api, "--peer-listen", peer)]
    node = NodeProcess("n1", api, peer, tmp_path / "data", tmp_path / "log", serve)
    node.command += ["--data-dir", str(node.data_dir)]
    node.start()
    try:
        node.wait_ready(timeout_s=DEADLINE_S)
        run(kvgossip, "put", "greeting", "--value", "hello", "--url", node.url)
        assert run(kvgossip, "get", "greeting", "--url", node.url).strip() == "hello"
        assert node.stop() == 0
    finally:
        node.kill()


def test_client_package_is_small_and_has_no_dependencies(client_wheel: Path, tmp_path: Path) -> None:
    """Below 2 MB, without compiled parts, and with the same import."""
    python = tmp_path / "venv/bin/python"
    venv.create(tmp_path / "venv", symlinks=True)
    pip(tmp_path / "venv", "install", "--no-compile", client_wheel)
    listed = pip(tmp_path / "venv", "list", "--format", "freeze")
    assert {line.partition("=")[0] for line in listed.splitlines()} == {"kvgossip-client"}
    (package,) = (tmp_path / "venv").glob("lib/*/site-packages/kvgossip")
    files = [path for path in package.rglob("*") if path.is_file() and path.suffix != ".pyc"]
    assert {path.suffix for path in files} == {".py", ".typed"}
    assert sum(path.stat().st_size for path in files) < 2 << 20
    code = "from kvgossip import AsyncClient, Client; import kvgossip; Client(); kvgossip.Node"
    result = subprocess.run(
        [python, "-c", code], capture_output=True, text=True, env=ENVIRONMENT, cwd=tmp_path
    )
    assert "kvgossip.Node needs the full package: only the kvgossip client is installed" in result.stderr
    result = subprocess.run(
        [python, "-m", "kvgossip"], capture_output=True, text=True, env=ENVIRONMENT, cwd=tmp_path
    )
    assert "only the kvgossip client is installed" in result.stderr
    assert result.returncode == 1


def test_the_client_beside_the_whole_package_works(
    wheel: Path, client_wheel: Path, environment: Path, tmp_path: Path
) -> None:
    python = environment / "bin/python"
    pip(environment, "install", "--no-compile", wheel, client_wheel)
    run(python, "-c", "from kvgossip import Client, Node; Client(); Node()", cwd=tmp_path)
    assert run(environment / "bin/kvgossip", "--version").startswith("kvgossip 0.")
