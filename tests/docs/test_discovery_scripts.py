"""The scripts of the recipe for service discovery, with stand-ins for the programs that they start.

``tests/faults/hosts/test_service_discovery.py`` runs them with the real programs.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.docs.markdown import blocks, read, section
from tests.suites import cases
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.linux

_, INSTANCE, BALANCER = blocks(section(read("docs/guides/recipes.md"), "Service discovery"), "sh")
WITH_DEFAULT_SIGNALS = (
    "import os, signal, sys; [signal.signal(number, signal.SIG_DFL) for number in (1, 2)];"
    " os.execvp('bash', ['bash', '-c', sys.argv[1]])"
)
RUNS_UNTIL_STOPPED = 'echo $$ >"$0.new"; mv "$0.new" "$0.pid"; exec tail -f /dev/null'
SHORT_SLEEP = "command -p sleep 0.02"
NGINX_THAT_MISSES_AN_INSTANCE = """
case "$*" in
*reload) if [ -e nginx.pid ]; then cp upstream loaded; else touch nginx.pid; exit 1; fi;;
*) echo a >upstream; cp upstream loaded; echo b >>upstream;;
esac
"""
"""Instance b registers after the configuration was read. Like nginx, it returns before it has a PID file."""


@contextmanager
def running(script: str, directory: Path, **programs: str) -> Iterator[subprocess.Popen[bytes]]:
    for name, body in programs.items():
        (directory / name).write_text(f"#!/bin/sh\n{body}\n")
        (directory / name).chmod(0o755)
    with subprocess.Popen(
        [sys.executable, "-c", WITH_DEFAULT_SIGNALS, script],
        cwd=directory,
        env={"PATH": f"{directory}{os.pathsep}{os.environ['PATH']}"},
        stdin=subprocess.DEVNULL,
        start_new_session=True,
    ) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@cases("stop", ["ctrl-c", "SIGINT", "SIGTERM", "SIGHUP", "instance"], quick=2)
def test_registration_leaves_no_process_behind(tmp_path: Path, stop: str) -> None:
    with running(
        INSTANCE, tmp_path, python3=RUNS_UNTIL_STOPPED, kvgossip=RUNS_UNTIL_STOPPED, sleep=SHORT_SLEEP
    ) as script:
        files = [tmp_path / "python3.pid", tmp_path / "kvgossip.pid"]
        until(lambda: all(file.exists() for file in files))
        pids = [int(file.read_text()) for file in files]
        if stop == "ctrl-c":
            os.killpg(script.pid, signal.SIGINT)
        elif stop == "instance":
            os.kill(pids[0], signal.SIGKILL)
        else:
            script.send_signal(signal.Signals[stop])
        script.wait(DEADLINE_S)
        assert not [pid for pid in pids if Path(f"/proc/{pid}").exists()]


def test_instance_that_registers_while_nginx_starts_is_loaded(tmp_path: Path) -> None:
    with running(BALANCER, tmp_path, nginx=NGINX_THAT_MISSES_AN_INSTANCE, kvgossip="", sleep="") as script:
        script.wait(DEADLINE_S)
    assert (tmp_path / "loaded").read_text().split() == ["a", "b"]


@pytest.mark.parametrize("script", [INSTANCE, BALANCER], ids=["instance", "balancer"])
def test_script_waits_for_its_nodes(tmp_path: Path, script: str) -> None:
    kvgossip = f"[ -e refused ] || {{ touch refused; exit 4; }}; {RUNS_UNTIL_STOPPED}"
    with running(
        script, tmp_path, python3=RUNS_UNTIL_STOPPED, kvgossip=kvgossip, nginx="", sleep=SHORT_SLEEP
    ):
        until((tmp_path / "kvgossip.pid").exists)


def test_draining_stops_only_the_registration(tmp_path: Path) -> None:
    def is_running(name: str) -> bool:
        file = tmp_path / f"{name}.pid"
        return file.exists() and Path(f"/proc/{int(file.read_text())}").exists()

    with running(
        INSTANCE, tmp_path, python3=RUNS_UNTIL_STOPPED, kvgossip=RUNS_UNTIL_STOPPED, sleep=SHORT_SLEEP
    ):
        until(lambda: is_running("kvgossip") and is_running("python3"))
        (tmp_path / "drained").touch()
        until(lambda: not is_running("kvgossip"))
        assert is_running("python3")
        (tmp_path / "drained").unlink()
        until(lambda: is_running("kvgossip"))


def test_the_file_server_gets_a_new_directory_without_the_node_s_files(tmp_path: Path) -> None:
    python3 = f'echo "$@" >arguments; {RUNS_UNTIL_STOPPED}'
    with running(INSTANCE, tmp_path, python3=python3, kvgossip=RUNS_UNTIL_STOPPED, sleep=SHORT_SLEEP):
        until((tmp_path / "python3.pid").exists)
    served = (tmp_path / "arguments").read_text().partition("--directory")[2].strip()
    assert not list((tmp_path / served).iterdir())
