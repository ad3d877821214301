"""``kvgossip bench partition --conflicts`` reports the lost writes, checks them, and removes its policy."""

import json
import signal
from random import Random
from typing import Any

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.partition import verification
from kvgossip.lab.partition.node_client import NodeClient
from kvgossip.lab.partition.workload import Workload, json_record
from kvgossip.model.ids import Kind
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured
from tests.cli.processes import command, signal_and_wait
from tests.lab.partition.nodes import RunningCluster, running_cluster
from tests.waiting import until


def policies(cluster: RunningCluster) -> list[Any]:
    return [policy for node in cluster.nodes for policy in node.get("/v1/history").json()["policies"]]


@pytest.mark.slow
def test_it_reports_the_lost_writes_and_removes_its_policy(
    cluster: RunningCluster, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verification, "BATCH_LINES", 3)
    assert main(cluster.argv("--conflicts", "-o", "json")) == ExitCode.OK
    result = json.loads(capsys.readouterr().out)
    (run,) = result["runs"]
    assert (result["is_correct"], run["lost_writes"], run["wrong_histories"]) == (True, 8, 0)
    assert "include its records" in result["parameters"]["note"]
    assert len(run["lost_examples"]) == 3
    for example in run["lost_examples"]:
        lost, winner = example["lost"], example["winner"]
        assert lost["lost_to"] == winner["version"]
        assert [lost["node"], winner["node"]].count("n1") == 1, "n1 is alone on its side"
        assert lost["deleted"] or "user" in json.loads(lost["value"])
    until(lambda: not policies(cluster) and not cluster.count_keys())


@pytest.mark.slow
def test_a_history_that_contradicts_the_acknowledged_writes_fails_the_run(
    cluster: RunningCluster, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = NodeClient.json

    async def falsify(node: NodeClient, method: str, target: str, document: object = None) -> Any:
        page = await request(node, method, target, document)
        if "conflicts" in target and "cursor" not in target and node.url.endswith(cluster.urls[2][-6:]):
            while page["cursor"] and len(page["versions"]) < 4:  # a busy node ends a page early
                more = await request(node, method, f"{target}&cursor={page['cursor']}")
                page = {**more, "versions": page["versions"] + more["versions"]}
            _, first, second, third, *rest = page["versions"]
            page["versions"] = [
                {**first, "deleted": False, "value": "other"},
                {**second, "lost_to": second["version"]},
                {**third, "version": third["lost_to"]},
                *rest,
            ]
        return page

    monkeypatch.setattr(NodeClient, "json", falsify)
    monkeypatch.setattr("kvgossip.cli.lab.partition.terminal_width", lambda: 80)
    assert main(cluster.argv("--conflicts", "--runs", "2")) == ExitCode.FAILURE
    out, err = capsys.readouterr()
    assert max(map(len, out.splitlines())) <= 80
    for text in ("Lost writes according to the history, 3 of 8", "include its records", "FAILED: for 4 keys"):
        assert text in out
    for problem in ("does not say that", "has the wrong value or winner", "lost, but it did not"):
        assert problem in err
    assert "Run 2/2" not in err


@pytest.mark.slow
def test_an_interrupted_run_removes_its_policy(cluster: RunningCluster) -> None:
    until(lambda: not policies(cluster))
    with command(*cluster.argv("--conflicts", "--duration", "1h")) as process:
        until(lambda: all(cluster.dropped()))
        assert [policy["keep_ms"] // 60_000 for policy in policies(cluster)] == [65, 65, 65]
        assert signal_and_wait(process, signal.SIGINT) == ExitCode.INTERRUPTED
    until(lambda: not policies(cluster) and not cluster.count_keys())


@pytest.mark.slow
def test_a_policy_of_the_user_is_used_if_it_keeps_enough_and_is_never_changed(capsys: Captured) -> None:
    with running_cluster(2, allow_faults=True) as cluster:
        for keep, code in (("10s", ExitCode.CONFLICT), ("1h", ExitCode.OK)):
            assert cluster.nodes[0].put(f"/v1/history/kv?prefix=&keep={keep}", b"").status == 200
            assert main(cluster.argv("--conflicts")) == code
        assert "3 versions" in capsys.readouterr().err
        assert [(item["prefix"], item["keep_ms"]) for item in policies(cluster)] == [("", 3_600_000)] * 2


@pytest.mark.parametrize("count", range(1, 12))
def test_some_key_is_put_on_both_sides_however_few_differ(count: int) -> None:
    operations = Workload("p/", 20, Random(1), json_record).draw_operations(count, must_conflict=True)
    puts = [{item.name for item in operations if item.side == side and item.body} for side in (0, 1)]
    assert any(name.kind is Kind.KV for name in puts[0] & puts[1])
    assert len({item.name for item in operations}) == count
