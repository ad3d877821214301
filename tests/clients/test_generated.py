"""``/openapi.json`` gives clients for other languages: one for TypeScript is generated, compiled and used."""

import json
import subprocess
from pathlib import Path
from shutil import copytree

import pytest

from tests.api.server import memory_node, serving
from tests.faults.conftest import need

pytestmark = pytest.mark.clients

TIMEOUT_S = 300


def test_a_generated_client_for_typescript_compiles_and_works(tmp_path: Path) -> None:
    need("node", "npm")
    directory = copytree(Path(__file__).with_name("typescript"), tmp_path / "typescript")

    def run(*command: str) -> str:
        result = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    run("npm", "install", "--no-fund", "--no-audit")
    with serving(memory_node()) as server:
        url = f"http://127.0.0.1:{server.port}"
        run("npx", "openapi-ts", "--silent", "--input", f"{url}/openapi.json", "--output", "kvgossip")
        run("npx", "tsc")
        assert json.loads(run("node", "built/use.js", url)) == [
            201,
            "on",
            "/problems/precondition-failed",
            {"keys": ["flags/dark mode"], "cursor": None},
            204,
            "function",
        ]
