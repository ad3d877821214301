"""Real nodes keep the keys of a trial out of the cluster that they are later given as seeds."""

import asyncio
from dataclasses import replace
from io import StringIO

import pytest

import kvgossip
from kvgossip.cli.main import main
from kvgossip.replica.bootstrap import phase_waits
from kvgossip.runtime.node import Node
from kvgossip.runtime.telemetry.log import Log
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import disk_node, memory_node, serving, url_of
from tests.waiting import until


@pytest.fixture
def production(tmp_path):
    with serving(disk_node(tmp_path)) as trial:
        trial.put("/v1/kv/leftover", b"1")
    with serving(memory_node("production")) as server:
        server.put("/v1/kv/color", b"blue")
        yield server


@pytest.mark.slow
def test_a_node_stays_unready_and_names_both_remedies_until_a_join(production, tmp_path, capsys):
    seed = str(production.node.peer_bound)
    settings = replace(disk_node(tmp_path).settings, seeds=(seed,))
    with serving(Node(settings, log=Log(node="n1", cluster="kvgossip", stream=StringIO()))) as trial:
        url = ("--url", url_of(trial))
        until(lambda: b"kvgossip join" in trial.get("/v1/kv/leftover").body)
        assert trial.get("/readyz").status == 503
        assert main(["status", *url]) == ExitCode.UNHEALTHY
        status = " ".join("".join(capsys.readouterr()).split())
        assert "data directory away" in status
        assert f"kvgossip join {seed}" in status
        assert main(["declare-complete", *url]) == ExitCode.UNHEALTHY
        assert production.get("/v1/kv/leftover").status == 404

        assert main(["join", seed, *url]) == ExitCode.OK
        assert main(["check", "--members", "2", "--wait", "3m", *url]) == ExitCode.OK
        assert production.get("/v1/kv/leftover").status == trial.get("/v1/kv/color").status == 200


def test_an_embedded_node_raises(production, tmp_path, monkeypatch):
    monkeypatch.setattr(phase_waits, "DISCOVERY_MS", 600_000)

    async def start():
        seed = str(production.node.peer_bound)
        async with kvgossip.Node(data_dir=tmp_path, peer_listen="127.0.0.1:0", seeds=seed):
            pass

    with pytest.raises(kvgossip.UnreachableError, match="stored alone"):
        asyncio.run(start())
    assert production.get("/v1/kv/leftover").status == 404
