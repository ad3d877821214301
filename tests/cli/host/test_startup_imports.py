"""A node imports only what it needs, and does so before its event loop runs.

An import on the running event loop stalls it, and a slow host then starts as unhealthy.
"""

import json
import signal
from pathlib import Path

import pytest

from tests.cli.processes import command, read_until
from tests.security.certificates import write_authority
from tests.waiting import DEADLINE_S

REPORT_LATE_IMPORTS = """
import os, sys, threading

def report(event, arguments):
    if event == "import" and any(thread.name == "watchdog" for thread in threading.enumerate()):
        os.write(1, f"late import of {arguments[0]}; ".encode())

sys.addaudithook(report)
os.write(1, b"hook installed; ")
"""
REPORT_AT_EXIT = """
import atexit, json, os, ssl, sys

load, ca_counts = ssl.SSLContext.set_default_verify_paths, []

def count_certificates(context):
    load(context)
    ca_counts.append(context.cert_store_stats()["x509"])

ssl.SSLContext.set_default_verify_paths = count_certificates
atexit.register(lambda: print(json.dumps([list(sys.modules), sum(ca_counts), os.environ["SSL_CERT_FILE"]])))
"""
UNNEEDED_MODULES = {
    *("cryptography", "lupa", "redis", "rich", "yaml"),
    *(f"kvgossip.{name}" for name in ("embedded", "formats", "lab", "resp")),
    *(f"kvgossip.cli.{name}" for name in ("data", "keys", "lab")),
    *(f"kvgossip.tools.{name}" for name in ("apply", "data", "mirror", "watch")),
    *(
        f"kvgossip.tools.remote.{name}"
        for name in (
            "batches",
            "client",
            "concurrency",
            "current_values",
            "databases",
            "expiry",
            "guards",
            "reply",
            "single_node",
        )
    ),
    "kvgossip.client.client",
    "kvgossip.runtime.invitations.client",
}
"""A node without TLS, an invitation or a Redis port has no use for these."""


@pytest.mark.slow
def test_a_starting_node_imports_nothing_once_its_watchdog_runs(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(REPORT_LATE_IMPORTS)
    ports = [f"--{name}=127.0.0.1:0" for name in ("listen", "peer-listen", "redis-listen")]
    flags = ("--node", "n1", "--data-dir", tmp_path / "data", *ports)
    with command("serve", *flags, env={"PYTHONPATH": str(tmp_path)}) as node:
        assert read_until(node, "is ready").partition(" is ready")[0] == "hook installed; n1"


@pytest.mark.slow
def test_a_node_loads_no_unneeded_modules_or_system_certificates(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(REPORT_AT_EXIT)
    env = {"PYTHONPATH": str(tmp_path), "SSL_CERT_FILE": str(write_authority(tmp_path))}
    flags = ("--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0", "--data-dir", tmp_path / "data")
    with command("serve", *flags, env=env) as node:
        read_until(node, "is ready")
        node.send_signal(signal.SIGTERM)
        out, _ = node.communicate(timeout=DEADLINE_S)
    modules, ca_count, ca_file = json.loads(out)
    assert "kvgossip.runtime.node" in modules
    assert not UNNEEDED_MODULES.intersection(modules)
    assert ca_count == 0
    assert ca_file == env["SSL_CERT_FILE"], "the environment is restored"
