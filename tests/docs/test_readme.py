"""The README's commands work when they are pasted, as does the cluster of docs/operations/running.md.

``tests/lab/test_demo.py`` runs its command for the lab, and ``tests/docker/test_readme.py`` those for Docker.
"""

import os
import re
import shlex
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
HELP_OR_VERSION = re.compile(r"kvgossip( [a-z-]+)* (--help|--version)")
"""These commands change nothing and need no node, so they may appear anywhere."""


def commands(script: str) -> list[str]:
    """The lines of a script, without comments."""
    lines = (re.sub(r"(^|\s)#.*", "", line).strip() for line in script.splitlines())
    return [line for line in lines if line]


@pytest.mark.slow
@has_curl
def test_curl_reads_at_another_node_and_resolves_a_conflict_twice(tmp_path: Path) -> None:
    api, peer, page = on_free_ports(f"127.0.0.1:7700 127.0.0.1:7701 {PAGE}").split(" ", 2)
    settings = {"KVGOSSIP_LISTEN": api, "KVGOSSIP_PEER_LISTEN": peer, "KVGOSSIP_URL": f"http://{api}"}
    (script, shown), (conflict, resolution) = steps(section(page, HTTP))
    (get,) = re.findall(r"^curl -w.*", script, re.MULTILINE)
    (wait,) = re.findall(r"scripts should run `(.*?)` before reading at another node", PAGE)
    for _ in range(2):  # the second time, the nodes have data and know each other
        with shell(tmp_path, settings) as terminal:  # without a prompt, bash may not reuse job numbers
            output = terminal.run("set -e\n" + script.replace(get, f"{wait}\n{get}"))
            assert is_shown(output, shown), output
            assert '"status": 404' in terminal.run(get)
            output = terminal.run(conflict.replace("curl -i", f"{wait} >/dev/null 2>&1\ncurl -i"))
            assert is_shown(output, resolution), output
            (ui,) = re.findall(r"<(http://.*?/ui)>", page)
            assert "<html" in terminal.run(f"curl --fail {ui}")
            (stop,) = re.findall(r"`(kill %.*?)`", PAGE)
            assert terminal.run(f"{stop}; wait; jobs -r").strip() == ""
    assert sorted(os.listdir(tmp_path / "kvgossip-data")) == [".gitignore", "a", "b"]


@pytest.mark.slow
def test_the_merkle_tree_heals_the_benchmarks_gossiping_cluster(tmp_path: Path) -> None:
    ((script, shown),) = steps(section(PAGE, BENCHMARK))
    smaller = ["--keys", "1000", "--duration", "3s"]
    command = [sys.executable, "-m", *script.split(), *smaller]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "heal.png").is_file()
    assert is_shown(done.stdout, shown), done.stdout
    assert re.search(r"anti-entropy \(Merkle tree\) +[1-9]", done.stdout), done.stdout


def test_no_command_selects_a_mechanism() -> None:
    assert not re.search("--mechanism|--fanout|KVGOSSIP_", "".join(scripts(PAGE)))


def test_make_test_installs_what_the_plot_needs() -> None:
    project = tomllib.loads(read("pyproject.toml"))
    assert set(project["project"]["optional-dependencies"]["plots"]) <= set(
        filter(lambda item: isinstance(item, str), project["dependency-groups"]["dev"])
    )


@pytest.mark.parametrize(
    ("line", "installs", "runs"),
    [(0, "--editable .", ".venv/bin/kvgossip demo"), (1, "--group dev", ".venv/bin/python -m pytest ")],
    ids=["make demo", "make test"],
)
def test_each_of_the_first_two_commands_installs_what_it_runs(tmp_path, line, installs, runs) -> None:
    """``tests/lab/test_demo.py`` runs the demo itself, and ``.ci/run`` runs ``make test`` as a new user."""
    for name in ("Makefile", "pyproject.toml"):
        (tmp_path / name).write_text(read(name))
    listed = [command for command in commands("".join(scripts(PAGE))) if command.startswith("make ")]
    command = [*shlex.split(listed[line]), "--dry-run"]
    environment = {"PATH": os.environ["PATH"]}  # without the variables of the make that runs this test
    *setup, last = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True).splitlines()
    assert installs in "".join(setup)
    assert last.startswith(runs)


def test_no_command_is_outside_the_sections_that_tests_run() -> None:
    titles = (HTTP, "Run a cluster in Docker", BENCHMARK)
    tested = [script for title in titles for script, _ in steps(section(PAGE, title))]
    tested += scripts(read("docs/operations/security.md"))[:1]  # tests/faults/hosts/test_secure_cluster.py
    assert scripts(section(PAGE, "Run a secure cluster")) == tested[-1:]
    others = commands("".join(script for script in scripts(PAGE) if script not in tested))
    for command in filter(HELP_OR_VERSION.fullmatch, others):
        done = subprocess.run([sys.executable, "-m", *command.split()], capture_output=True, check=False)
        assert done.returncode == 0, (command, done.stderr)
    assert [command for command in others if not HELP_OR_VERSION.fullmatch(command)] == [
        "make demo",
        "make test",
        ". .venv/bin/activate",
        "kvgossip demo --lab",
    ]


def test_a_shown_response_omits_only_what_it_marks() -> None:
    assert is_shown("a\nb  c\nd\n", "…\nb c\n…\nd\n")
    assert not is_shown("a\nb\n", "b\n")
    assert not is_shown("red blue\n", "blue red\n")
    assert not is_shown("a\nb\nc\n", "…\nb\n")


def test_the_example_request_of_each_type_succeeds() -> None:
    with serving(memory_node()) as server:
        for _, request, *_ in rows(section(read("docs/start/concepts.md"), "Data types").partition("###")[0]):
            assert server.call(*request.strip("`").split()).status in (200, 201), request


@pytest.mark.slow
@has_curl
def test_three_nodes_on_one_machine_work_line_by_line(tmp_path: Path) -> None:
    run_section(read("docs/operations/running.md"), "Three nodes on one host", tmp_path, start_node=False)


def test_differing_output_does_not_match() -> None:
    assert output_matches(("HTTP/1.1 200 OK", "a…c"), "HTTP/1.1 200 OK\nX: y\nabc\n")
    assert not output_matches(("a", "b"), "b\na\n")
    assert not output_matches(("a…c",), "ab\n")
    assert not output_matches(("on",), "Content-Length: 2\n")
    assert output_matches((), "")
