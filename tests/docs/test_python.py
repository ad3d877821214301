"""Runs the examples of docs/guides/python.md.

``tests/clients/test_applications.py`` runs its web applications.
"""

import inspect
import os
import subprocess
import sys

import pytest

from kvgossip.client import errors
from tests.api.server import memory_node, serving
from tests.docs.markdown import blocks, read, rows, section

PAGE = read("docs/guides/python.md")
PRINTED = {
    "First steps": ["hello", "{'uploads': 5}", "1", "None"],
    "asyncio": ["greeting hello"],
    "Listing keys and sending batches": [
        "['users/ada', 'users/bob']",
        "{'users/ada': 'admin', 'users/bob': 'guest'}",
        "2",
        "2",
    ],
    "Conditional writes": [],
    "Waiting for replication": [],
    "Reading your own writes": ["bob"],
    "Counters, sets and maps": [
        "1",
        "True 4 {'ada'}",
        "{'beta': True, 'hits': 1, 'logo': b'GIF89a', 'theme': 'dark'}",
    ],
    "Multi-value registers": ["(['eggs', 'milk'],)"],
    "History and revert": ["current db1.internal", "db1.internal"],
    "Flags and configuration": ["showing the new UI"],
    "Keeping a key alive": [],
    "OpenFeature": ["True"],
    "Retrying writes": [],
}
"""The expected output of each section against a single empty node, in page order."""


def program(title):
    return "\n".join(blocks(section(PAGE, title), "python"))


def test_the_examples_run_one_after_the_other(monkeypatch, tmp_path, capsys):
    monkeypatch.chdir(tmp_path)
    with serving(memory_node("a")) as server:
        url = f"http://127.0.0.1:{server.port}"
        monkeypatch.setenv("KVGOSSIP_URL", url)
        names = {}
        for title, printed in PRINTED.items():
            exec(program(title).replace("http://127.0.0.1:7700", url), names)
            assert capsys.readouterr().out.splitlines() == printed, title
        assert names["kv"].counter("orders-paid").get() == 1
        names["flags"].close()
        names["api"].shutdown()


@pytest.mark.slow
def test_a_node_runs_in_a_process(capsys):
    exec(program("A node in your process"), {})
    assert capsys.readouterr().out == "hello\n"


@pytest.mark.slow
def test_the_fixtures_run_under_xdist(tmp_path):
    for index, example in enumerate(blocks(section(PAGE, "Testing an application"), "python")):
        for worker in "ab":  # a second test would fail if it shared the node of the first
            (tmp_path / f"test_{index}{worker}.py").write_text(example)
    command = [sys.executable, "-m", "pytest", "-p", "xdist.plugin", "-p", "anyio.pytest_plugin", "-n", "2"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert (ran.returncode, " 4 passed in " in ran.stdout) == (0, True), ran.stdout + ran.stderr


def test_the_page_has_every_error():
    listed = {row[0].strip("`") for row in rows(section(PAGE, "Errors"))}
    found = {
        kind.__name__  # the released aliases name the same classes
        for _, kind in inspect.getmembers(errors, inspect.isclass)
        if issubclass(kind, errors.RequestError) and kind is not errors.RequestError
    }
    assert listed == found
