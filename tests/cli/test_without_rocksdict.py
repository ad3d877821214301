"""Without rocksdict, whatever needs a data directory fails before it changes anything, and the rest works.

The tests hide rocksdict, so they run on every Python. Warnings are errors, also in child processes.
"""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from kvgossip import Client
from kvgossip.cli.local_cluster import IN_MEMORY_NOTE
from kvgossip.store.rocks.availability import NEEDS_ROCKSDICT
from tests.cli.processes import ROOT, command, read_until, signal_and_wait
from tests.waiting import DEADLINE_S

SERVE = "serve --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0"
BROKEN = "libstdc++.so.6: cannot open shared object file"
EMBEDDED = """
import asyncio, sys
from kvgossip import Node

async def run():
    async with Node(peer_listen="127.0.0.1:0", data_dir=sys.argv[1] or None) as node:
        await node.set("k", "v")

asyncio.run(run())
"""
Environment = Mapping[str, str]


@pytest.fixture
def work(tmp_path: Path) -> Path:
    """The working and temporary directory of the commands."""
    (tmp_path / "work").mkdir()
    return tmp_path / "work"


def environment_with(module: Path, source: str, work: Path) -> Environment:
    module.write_text(source)
    path = os.pathsep.join([str(module.parent), str(ROOT)])
    return {"PYTHONPATH": path, "PYTHONWARNINGS": "error", "TMPDIR": str(work)}


@pytest.fixture
def hidden(tmp_path: Path, work: Path) -> Environment:
    return environment_with(
        tmp_path / "sitecustomize.py", "import sys; sys.modules['rocksdict'] = None", work
    )


@pytest.fixture
def broken(tmp_path: Path, work: Path) -> Environment:
    return environment_with(tmp_path / "rocksdict.py", f"raise ImportError({BROKEN!r})", work)


def python(environment: Environment, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, *words],
        env={**os.environ, **environment},
        cwd=environment["TMPDIR"],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
    )


def kvgossip(environment: Environment, line: str) -> subprocess.CompletedProcess[str]:
    return python(environment, "-m", "kvgossip", *line.split())


@pytest.mark.parametrize(
    "line",
    [
        f"{SERVE} --data-dir data --trace trace",
        f"{SERVE} --data-dir data --invitation-file -",
        f"{SERVE} --invitation-file -",
        "invite --list --data-dir data",
        "restore - --into data",
        "repair --data-dir data",
        "rename other --data-dir data",
    ],
)
def test_a_command_that_needs_a_data_directory_changes_nothing(
    hidden: Environment, work: Path, line: str
) -> None:
    done = kvgossip(hidden, line)
    assert (done.returncode, done.stdout, done.stderr) == (1, "", f"kvgossip: {NEEDS_ROCKSDICT}\n")
    assert not os.listdir(work)


def test_print_config_says_that_serve_would_not_start(hidden: Environment) -> None:
    done = kvgossip({**hidden, "KVGOSSIP_DATA_DIR": "data"}, f"{SERVE} --print-config")
    assert f"serve would not start: {NEEDS_ROCKSDICT}" in done.stderr


def test_an_embedded_node_starts_only_without_a_data_directory(hidden: Environment, work: Path) -> None:
    assert python(hidden, "-c", EMBEDDED, "data").stderr.endswith(f"StoreError: {NEEDS_ROCKSDICT}\n")
    done = python(hidden, "-c", EMBEDDED, "")
    assert (done.returncode, "Warning" in done.stderr) == (0, False), done.stderr
    assert not os.listdir(work)


def test_a_local_cluster_is_not_in_memory_unless_asked(hidden: Environment, work: Path) -> None:
    done = python(hidden, "-c", "from kvgossip.cli.local_cluster import LocalCluster; LocalCluster(1)")
    assert done.stderr.endswith(f"ClusterError: {NEEDS_ROCKSDICT}\n")
    assert not os.listdir(work)


def test_a_node_in_memory_serves_commands_without_warnings(hidden: Environment, work: Path) -> None:
    (work / "keys.json").write_text('{"k": "v"}')
    with command(*SERVE.split(), env=hidden) as node:
        line = read_until(node, "is ready")
        url = f"http://127.0.0.1:{line.partition('http://127.0.0.1:')[2].split()[0].rstrip(',;.')}"
        with Client(url) as client:
            client.set("k", "v")
        for words in ("import keys.json", "diff keys.json", "backup backup.bin", "get k"):
            done = kvgossip(hidden, f"{words} --url {url}")
            assert (done.returncode, "Warning" in done.stderr) == (0, False), done.stderr
        assert signal_and_wait(node, signal.SIGTERM) == 0
        assert "Warning" not in node.stderr.read()


@pytest.mark.long
def test_the_demo_runs_in_memory(hidden: Environment, work: Path) -> None:
    done = kvgossip(hidden, "demo")
    assert (done.returncode, done.stderr) == (0, "")
    note, verdict = done.stdout.splitlines()[-2:]
    assert (note, verdict.split()[0]) == (IN_MEMORY_NOTE, "Verified:")
    assert not os.listdir(work)


@pytest.mark.long
def test_the_lab_runs_in_memory(hidden: Environment) -> None:
    program = """
import signal
from kvgossip.cli.demo import lab

lab.NODE_COUNT, lab._has_desktop, signal.pause = 2, bool, lambda: signal.raise_signal(signal.SIGINT)
signal.signal(signal.SIGINT, signal.default_int_handler)
lab.run_lab()
"""
    done = python(hidden, "-c", program)
    assert (done.returncode, done.stderr) == (0, "")
    assert f"{IN_MEMORY_NOTE}\nThe lab is at" in done.stdout


@pytest.mark.long
def test_bench_partition_runs_in_memory(hidden: Environment) -> None:
    done = kvgossip(hidden, "bench partition --nodes 2 --keys 20 --duration 200ms -o json")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["parameters"]["storage"] == "memory"
    assert IN_MEMORY_NOTE in done.stderr
    assert "a writer reaches all of its peers itself" in done.stderr


@pytest.mark.long
@pytest.mark.parametrize("line", [f"{SERVE} --data-dir data", "demo", "bench partition --nodes 2"])
def test_a_broken_rocksdict_reports_its_own_error(broken: Environment, line: str) -> None:
    done = kvgossip(broken, line)
    assert done.returncode == 1
    assert BROKEN in done.stderr
    assert "in memory" not in done.stdout + done.stderr
