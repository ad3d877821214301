"""Key names are printed raw to pipes, and with reversible escapes on a terminal."""

import os
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.api.server import RunningServer, memory_node, serving, url_of
from tests.cli.processes import ROOT
from tests.cli.terminal import on_terminal
from tests.suites import cases
from tests.waiting import DEADLINE_S

NAMES = ["-dash", " space ", "a\\b", "a\nb", "a\\nb", "tab\t", "ü", "\x1b[2J"]


@pytest.fixture
def populated_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningServer]:
    with serving(memory_node(tag=("city=Zürich",))) as server:
        monkeypatch.setenv("KVGOSSIP_URL", url_of(server))
        for name in NAMES:
            server.put("/v1/kv/" + "".join(f"%{byte:02x}" for byte in name.encode()), name.encode())
        yield server


def shell(script: str, **env: str) -> str:
    """Run a bash script in which ``kvgossip`` is this checkout, and return its stdout."""
    function = f'kvgossip() {{ "{sys.executable}" -m kvgossip "$@"; }}\n'
    return subprocess.run(
        ["bash", "-c", function + script],
        cwd=ROOT,
        env={**os.environ, **env},
        capture_output=True,
        timeout=DEADLINE_S,
        check=True,
    ).stdout.decode()


@pytest.mark.slow
def test_a_loop_deletes_what_was_listed(populated_server: RunningServer) -> None:
    shell(
        "kvgossip delete $'a\\nb'; kvgossip list | while IFS= read -r k; do kvgossip delete -- \"$k\"; done"
    )
    assert populated_server.get("/v1/kv?keys").json()["keys"] == []


@pytest.mark.slow
def test_a_nul_ends_names_with_line_breaks(populated_server: RunningServer) -> None:
    shell("kvgossip list -0 | while IFS= read -r -d '' k; do kvgossip delete -- \"$k\"; done")
    assert populated_server.get("/v1/kv?keys").json()["keys"] == []


@cases("encoding", ["utf-8", "ascii", "latin-1"], quick=1)
def test_terminal_escapes_are_reversible(populated_server: RunningServer, encoding: str) -> None:
    code, output = on_terminal("list", env={"PYTHONIOENCODING": encoding})
    lines = output.decode(encoding).splitlines()
    assert code == 0
    assert (("ü" if encoding == "utf-8" else "\\u00fc") in lines) is True
    decoded = [shell("printf '%b.' \"$line\"", line=line, LC_ALL="C.UTF-8")[:-1] for line in lines]
    assert sorted(decoded) == sorted(NAMES)


@pytest.mark.slow
@cases("env", [{"PYTHONIOENCODING": "ascii"}, {"PYTHONIOENCODING": "latin-1"}, {"LC_ALL": "C"}], ci=1)
@cases(
    "argv",
    [
        ("list", "-o", "table"),
        ("get", "ü"),
        ("get", "--prefix", "ü"),
        ("get", "ü", "-o", "table"),
        ("members",),
    ],
    quick=3,
)
def test_non_utf_8_terminal_causes_no_traceback(
    populated_server: RunningServer, env: dict[str, str], argv: tuple[str, ...]
) -> None:
    populated_server.put("/v1/kv/%c3%bc", "ü…€".encode(), Content_Type="text/plain")
    code, output = on_terminal(*argv, env=env)
    assert code == 0, output
    assert b"Traceback" not in output
