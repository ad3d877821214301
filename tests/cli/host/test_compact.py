"""``kvgossip compact`` waits for the compaction, and reports its result or failure."""

import json
import os
from pathlib import Path

import pytest

from kvgossip.api.routes import table
from kvgossip.cli.host import compact
from kvgossip.cli.main import main
from kvgossip.errors import StoreError
from kvgossip.lab.local_cluster import LocalCluster
from kvgossip.runtime.disk.compactor import Compactor
from kvgossip.store.directory.files import used_bytes
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.remote.client import Client
from tests.api.server import RunningServer
from tests.cli.commands import Captured, run_at
from tests.cli.node_processes import EPHEMERAL_PORTS, ready_url
from tests.cli.processes import command
from tests.faults import calls
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

VALUE = os.urandom(500_000)


def test_compaction_frees_overwritten_values_and_reports_the_size(tmp_path: Path, capsys: Captured) -> None:
    with command("serve", *EPHEMERAL_PORTS, "--data-dir", tmp_path / "data") as process:
        url = ready_url(process)
        client = Client(url)
        for _ in range(40):
            assert client.request("PUT", "/v1/kv/same", body=VALUE).status in (201, 204)
        assert main(["compact", "--url", url]) == ExitCode.OK
        assert "bytes freed" in capsys.readouterr().out
        assert used_bytes(tmp_path / "data") < 3 * len(VALUE)
        last = client.request_json("GET", "/v1/compact")["last"]
        assert isinstance(last, dict)
        assert (last["number"], last["error"]) == (1, None)
        assert last["freed_bytes"] > 2 * len(VALUE)
        assert client.request("GET", "/v1/kv/same").body == VALUE


def test_node_shuts_down_gracefully_during_a_compaction() -> None:
    with LocalCluster(1) as cluster:
        node = cluster.nodes[0]
        node.start()
        node.wait_ready(DEADLINE_S)
        client = calls.Client(node)
        for number in range(120):
            assert client.call("PUT", f"/v1/kv/{number % 60}", VALUE).status in calls.ACKNOWLEDGED
        assert client.call("POST", "/v1/compact").status == 202
        client.close()
        assert node.stop() == 0
        assert "stop-hung" not in events(node.log)
        node.start()
        node.wait_ready(DEADLINE_S)
        for number in range(60):
            assert calls.get(node, str(number)).body == VALUE


def events(log: Path) -> list[str]:
    return [json.loads(line)["event"] for line in log.read_text().splitlines() if line.startswith("{")]


def test_older_release_gets_upgrade_advice(
    server: RunningServer, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(table.BY_EXACT_PATH, "/v1/compact")
    assert run_at(server, "compact") == ExitCode.FAILURE
    assert "upgrade it" in capsys.readouterr().err


def test_node_restart_ends_the_wait(
    server: RunningServer, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a restart, compaction numbers start over and the request is lost."""
    monkeypatch.setattr(Compactor, "request", lambda compactor: 1_000)
    monkeypatch.setattr(compact, "IDLE_S_MAX", 0.5)
    assert run_at(server, "compact") == ExitCode.FAILURE
    assert "restarted" in capsys.readouterr().err


class FailedStore:
    garbage_bytes = 0

    def needs_compaction(self, *, quiet_s: float) -> bool:
        return False

    def compact(self) -> None:
        raise StoreError("a sync of the log failed. This node accepts no writes until it is restarted")


def test_compaction_failure_is_reported(
    server: RunningServer, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server.node.compactor, "_store", FailedStore())
    assert run_at(server, "compact") == ExitCode.FAILURE
    assert "a sync of the log failed" in capsys.readouterr().err
