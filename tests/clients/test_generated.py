"""Clients that real generators make from ``/openapi.json``, with their default settings, work against a node.

Each client has a program in ``go``, ``typescript`` or ``python``. All of them make the same requests, and
print what they saw as JSON. The commands that generate the clients, and two short examples, come from the
manual.
"""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.api.server import memory_node, serving
from tests.clients.downloads import CACHE, cached, install_from_conda_forge, run_installer
from tests.clients.environments import build_environment
from tests.docs.markdown import blocks, read, scripts, section
from tests.faults.conftest import need

pytestmark = [pytest.mark.slow, pytest.mark.programs]

GO = "go-nocgo=1.26"
OPENAPI_GENERATOR = "openapi-generator-cli==7.26.0"
OPENAPI_PYTHON_CLIENT = "openapi-python-client==0.29.1"
TIMEOUT_S = 600
PROGRAMS = Path(__file__).parent
MANUAL = section(read("docs/reference/http.md"), "Generated clients")
MANUAL_URL = "http://127.0.0.1:7700"

EXPECTED = {
    "text": "grüß",
    "binary": [0, 255, 128, 10],
    "keys": ["app/a b", "app/binary", "app/month"],
    "ttl_days": 30,
    "count": 3,
    "error": "/problems/precondition-failed",
    "deleted": ["/problems/not-found", "/problems/not-found"],
    "siblings": ["milk", "eggs"],
    "resolved": ["both"],
    "writer": "n1",
    "event": "put",
    "counter": "4999999999",
    "added": 2,
    "set": ["bob", "eve"],
    "membership": 204,
    "map": {"beta": True, "hits": 2, "theme": "dark"},
    "field": "dark",
    "field_by_prefix": "dark",
    "batch": [201, 200],
    "node": "n1",
    "members": 1,
}


@dataclass(frozen=True, slots=True)
class Project:
    """A directory with a generated client, and the command that runs a program in it."""

    directory: Path
    variables: Mapping[str, str]
    runner: tuple[str, ...]

    def run(self, *command: str | Path) -> str:
        environment = {**os.environ, "NO_PROXY": "127.0.0.1", **self.variables}
        result = subprocess.run(
            command, cwd=self.directory, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S
        )
        assert result.returncode == 0, result.stdout[-5_000:] + result.stderr[-5_000:]
        return result.stdout

    def run_program(self, program: Path, *arguments: str) -> str:
        shutil.copy(program, self.directory)
        return self.run(*self.runner, program.name, *arguments)

    def generate(self, command: str) -> None:
        """Run a shell command that reads the document at the manual's address."""
        with serving(memory_node()) as server:
            self.run("bash", "-c", command.replace(MANUAL_URL, f"http://127.0.0.1:{server.port}"))


def manual_command(language: str) -> str:
    (script,) = scripts(MANUAL)
    lines = [line for line in script.splitlines() if line.endswith(f"# {language}")]
    assert lines, f"the manual has no command for {language}"
    return "\n".join(["set -e", *lines])


def python_tools(*requirements: str) -> Path:
    """Return the ``bin`` directory of a cached virtual environment."""

    def install(directory: Path) -> None:
        build_environment(directory, *requirements)

    return cached("generator", [*requirements, sys.version], install) / "bin"


def search_path(*directories: Path) -> dict[str, str]:
    return {"PATH": os.pathsep.join([*map(str, directories), os.environ["PATH"]])}


def openapi_generator() -> Path:
    need("java")
    return python_tools(OPENAPI_GENERATOR, "urllib3", "pydantic", "python-dateutil")  # for its Python client


@pytest.fixture(scope="module")
def go(tmp_path_factory: pytest.TempPathFactory) -> Project:
    toolchain = cached("go", [GO], lambda directory: install_from_conda_forge(directory, GO))
    directory = tmp_path_factory.mktemp("go")
    variables = search_path(toolchain / "bin", openapi_generator()) | {
        "GOPROXY": "off",  # the client needs only the standard library
        "GOTOOLCHAIN": "local",
        "GOCACHE": str(CACHE / "go-build"),
        "TMPDIR": str(tmp_path_factory.mktemp("values")),
    }
    project = Project(directory, variables, ("go", "run"))
    project.generate(manual_command("Go"))
    project.run("go", "work", "init", "kvgossip")
    return project


@pytest.fixture(scope="module")
def typescript(tmp_path_factory: pytest.TempPathFactory) -> Project:
    need("node", "npm")
    directory = tmp_path_factory.mktemp("typescript")
    project = Project(directory, {}, ("npx", "tsx"))
    project.generate(manual_command("TypeScript"))  # in an empty directory, as a reader would
    shutil.copy(PROGRAMS / "typescript/package.json", directory)
    run_installer("npm", "install", "--no-fund", "--no-audit", cwd=directory)
    return project


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Project:
    variables = search_path(openapi_generator()) | {"PYTHONPATH": "kvgossip"}
    project = Project(tmp_path_factory.mktemp("python"), variables, ("python",))
    project.generate(manual_command("Go").replace("-g go", "-g python"))
    return project


@pytest.fixture(scope="module")
def python_client(tmp_path_factory: pytest.TempPathFactory) -> Project:
    variables = search_path(python_tools(OPENAPI_PYTHON_CLIENT)) | {"PYTHONPATH": "kvgossip-client"}
    project = Project(tmp_path_factory.mktemp("python_client"), variables, ("python",))
    project.generate(f"openapi-python-client generate --url {MANUAL_URL}/openapi.json")
    return project


@pytest.fixture(params=["anonymous", "token"])
def url_and_token(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[str, str]]:
    """An empty node, and the token that it requires, if any."""
    accounts, token = None, ""
    if request.param == "token":
        accounts = tmp_path / "accounts"
        add = ("account", "add", "app", "--write", "--operate", "--token", "--file", accounts)
        token = subprocess.check_output([sys.executable, "-m", "kvgossip", *add], text=True).strip()
    with serving(memory_node(accounts=accounts)) as server:
        assert server.get("/v1/kv").status == (401 if token else 200)
        yield f"http://127.0.0.1:{server.port}", token


@pytest.mark.parametrize(
    ("client", "program"),
    [
        ("go", "go/use.go"),
        ("typescript", "typescript/use.ts"),
        pytest.param("python", "python/use_openapi_generator.py", marks=pytest.mark.nightly),
        pytest.param("python_client", "python/use_openapi_python_client.py", marks=pytest.mark.nightly),
    ],
)
def test_a_generated_client_uses_every_data_type(
    client: str, program: str, url_and_token: tuple[str, str], request: pytest.FixtureRequest
) -> None:
    project: Project = request.getfixturevalue(client)
    assert json.loads(project.run_program(PROGRAMS / program, *url_and_token)) == EXPECTED


@pytest.mark.parametrize(("language", "name"), [("go", "example.go"), ("typescript", "example.mts")])
def test_the_example_of_the_manual_writes_and_reads_a_value(
    language: str, name: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    project: Project = request.getfixturevalue(language)
    (example,) = blocks(MANUAL, language)
    (project.directory / "greeting.txt").write_text("hello")
    with serving(memory_node()) as server:
        (tmp_path / name).write_text(example.replace(MANUAL_URL, f"http://127.0.0.1:{server.port}"))
        assert project.run_program(tmp_path / name).strip() == "hello"
        assert server.get("/v1/kv/greeting").body == b"hello"


def test_the_typescript_programs_pass_the_type_check(typescript: Project) -> None:
    (example,) = blocks(MANUAL, "typescript")
    (typescript.directory / "example.ts").write_text(example)
    for name in ("use.ts", "tsconfig.json"):
        shutil.copy(PROGRAMS / "typescript" / name, typescript.directory)
    assert typescript.run("npx", "tsc") == ""
