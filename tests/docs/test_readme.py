"""The README's commands work when they are pasted, as does the cluster of docs/operations/running.md.

``tests/faults/hosts/test_readme_commands.py`` goes on with the three machines, and
``tests/docker/test_readme.py`` with Docker.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.api.server import memory_node, serving
from tests.docs.console import Shell, output_matches
from tests.docs.markdown import read, rows, scripts, section
from tests.docs.nodes import has_curl, on_free_ports, run_section, shell

PAGE = read("README.md")
HTTP = "Write at one node, read at another"
BENCHMARK = "Measure convergence after a partition"


@contextmanager
def two_nodes(directory: Path) -> Iterator[tuple[Shell, str]]:
    """Paste the first example. Yields its shell, and the page with the free ports that the nodes use."""
    api, peer, page = on_free_ports(f"127.0.0.1:7700 127.0.0.1:7701 {PAGE}").split(" ", 2)
    settings = {"KVGOSSIP_LISTEN": api, "KVGOSSIP_PEER_LISTEN": peer, "KVGOSSIP_URL": f"http://{api}"}
    (directory / ".venv/bin").mkdir(parents=True)
    (directory / ".venv/bin/activate").touch()  # the shell already has the program under test
    with shell(directory, settings) as terminal:
        assert paste(terminal, page, HTTP)[-2:] == ["hello", "404"]
        yield terminal, page


def paste(terminal: Shell, page: str, title: str) -> list[str]:
    """Run the commands below a heading, all of which must succeed. Returns the lines that they print."""
    (block,) = scripts(section(page, title))
    return terminal.run(f"set -e\n{block}").rstrip().splitlines()


@pytest.mark.long
@has_curl
def test_curl_writes_at_one_node_and_reads_at_another(tmp_path: Path) -> None:
    with two_nodes(tmp_path) as (terminal, _):
        (stop,) = re.findall(r"`(kill %.*?)`", PAGE)
        assert terminal.run(f"{stop}; wait; jobs -r").strip() == ""


@pytest.mark.long
def test_the_benchmark_runs_the_scenario_that_the_readme_describes(tmp_path: Path) -> None:
    (command,) = scripts(section(PAGE, BENCHMARK))
    done = subprocess.run(
        [sys.executable, "-m", *command.split()], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "heal.png").is_file()
    for text in ("Time to converge", *re.findall(r"\d+,000", section(PAGE, BENCHMARK))):
        assert text in done.stdout


def test_the_example_request_of_each_type_succeeds() -> None:
    with serving(memory_node()) as server:
        for _, request, *_ in rows(section(read("docs/start/concepts.md"), "Data types").partition("###")[0]):
            assert server.call(*request.strip("`").split()).status in (200, 201), request


@pytest.mark.long
@has_curl
def test_three_nodes_on_one_machine_work_line_by_line(tmp_path: Path) -> None:
    run_section(read("docs/operations/running.md"), "Three nodes on one host", tmp_path, start_node=False)


def test_differing_output_does_not_match() -> None:
    assert output_matches(("HTTP/1.1 200 OK", "a…c"), "HTTP/1.1 200 OK\nX: y\nabc\n")
    assert not output_matches(("a", "b"), "b\na\n")
    assert not output_matches(("a…c",), "ab\n")
    assert not output_matches(("on",), "Content-Length: 2\n")
    assert output_matches((), "")


def test_the_python_lines_write_and_read(capsys: pytest.CaptureFixture[str]) -> None:
    (lines,) = re.findall(r"^```python\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
    with serving(memory_node()) as server:
        exec(lines.replace("127.0.0.1:7700", f"127.0.0.1:{server.port}"), {})
        assert server.get("/v1/kv/flags/dark-mode").body == b"false"
    assert capsys.readouterr().out == "False\n1\n"
