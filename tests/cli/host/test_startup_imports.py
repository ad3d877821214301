"""An import on the running event loop stalls it, and a slow host then starts as unhealthy."""

from pathlib import Path

import pytest

from tests.cli.processes import command, read_until

REPORT_LATE_IMPORTS = """
import os, sys, threading

def report(event, arguments):
    if event == "import" and any(thread.name == "watchdog" for thread in threading.enumerate()):
        os.write(1, f"late import of {arguments[0]}; ".encode())

sys.addaudithook(report)
os.write(1, b"hook installed; ")
"""


@pytest.mark.long
def test_a_starting_node_imports_nothing_once_its_watchdog_runs(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(REPORT_LATE_IMPORTS)
    ports = [f"--{name}=127.0.0.1:0" for name in ("listen", "peer-listen", "redis-listen")]
    flags = ("--node", "n1", "--data-dir", tmp_path / "data", *ports)
    with command("serve", *flags, env={"PYTHONPATH": str(tmp_path)}) as node:
        assert read_until(node, "is ready").partition(" is ready")[0] == "hook installed; n1"
