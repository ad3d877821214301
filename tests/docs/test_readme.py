"""The README's commands work when they are pasted, as does the cluster of docs/operations/running.md.

``tests/cli/test_demo.py`` runs its command for the lab, and ``tests/docker/test_readme.py`` those for Docker.
"""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.api.server import memory_node, serving
from tests.docs.console import output_matches
from tests.docs.markdown import is_shown, read, rows, scripts, section, steps
from tests.docs.nodes import has_curl, on_free_ports, run_section, shell

PAGE = read("README.md")
HTTP = "Write at one node, read at another"
BENCHMARK = "Measure convergence after a partition"


@pytest.mark.long
@has_curl
def test_curl_writes_at_one_node_and_reads_at_another(tmp_path: Path) -> None:
    api, peer, page = on_free_ports(f"127.0.0.1:7700 127.0.0.1:7701 {PAGE}").split(" ", 2)
    settings = {"KVGOSSIP_LISTEN": api, "KVGOSSIP_PEER_LISTEN": peer, "KVGOSSIP_URL": f"http://{api}"}
    ((script, shown),) = steps(section(page, HTTP))
    (get,) = re.findall(r"^curl -w.*", script, re.MULTILINE)
    with shell(tmp_path, settings) as terminal:
        # On a busy host, the GET could overtake replication.
        output = terminal.run("set -e\n" + script.replace(get, f"kvgossip check --wait 60\n{get}"))
        assert is_shown(output, shown), output
        assert '"status": 404' in terminal.run(get)
        (ui,) = re.findall(r"<(http://.*?/ui)>", page)
        assert "<html" in terminal.run(f"curl --fail {ui}")
        (stop,) = re.findall(r"`(kill %.*?)`", PAGE)
        assert terminal.run(f"{stop}; wait; jobs -r").strip() == ""


@pytest.mark.long
def test_the_plotted_benchmark_heals_with_the_default_settings(tmp_path: Path) -> None:
    command = [
        *scripts(section(PAGE, BENCHMARK))[-1].split(),
        "--nodes",
        "3",
        "--keys",
        "500",
        "--duration",
        "1s",
    ]
    done = subprocess.run(
        [sys.executable, "-m", *command], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "heal.png").is_file()
    assert is_shown(done.stdout, "… OK: …"), done.stdout
    assert re.search(r"replication log +[1-9]", done.stdout), done.stdout


def test_the_pip_line_installs_what_the_plot_needs() -> None:
    (extra,) = re.findall(r"^pip install -e '\.\[(\w+)\]'$", PAGE, re.MULTILINE)
    assert "matplotlib" in str(
        tomllib.loads(read("pyproject.toml"))["project"]["optional-dependencies"][extra]
    )


def test_the_first_commands_install_kvgossip_before_they_open_the_lab() -> None:
    activate, install, lab = scripts(PAGE)[0].splitlines()
    assert activate.endswith(". .venv/bin/activate")
    assert install.startswith("pip install ")
    assert lab.startswith("kvgossip demo --lab")


def test_every_step_in_docker_shows_its_response() -> None:
    with_response = [script for script, _ in steps(PAGE)]
    assert [each for each in scripts(PAGE) if "docker" in each or "curl" in each] == with_response


def test_a_shown_response_omits_only_what_it_marks() -> None:
    assert is_shown("a\nb  c\nd\n", "…\nb c\n…\nd\n")
    assert not is_shown("a\nb\n", "b\n")
    assert not is_shown("red blue\n", "blue red\n")
    assert not is_shown("a\nb\nc\n", "…\nb\n")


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
