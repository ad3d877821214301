"""``kvgossip bench partition --url``: it measures, verifies and cleans up, and disturbs nothing else."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from threading import Event, Thread
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trustme

from kvgossip.cli.main import main
from kvgossip.lab.partition import cluster_setup, experiment, tasks
from kvgossip.lab.partition.existing_cluster import choose_sides
from kvgossip.lab.partition.node_client import NodeClient
from kvgossip.lab.partition.sides import Sides, Split
from kvgossip.lab.partition.workload import PlannedWrite
from kvgossip.model.ids import Kind
from kvgossip.terminal.exit_code import CommandError, ExitCode
from tests.cli.commands import Captured
from tests.cli.processes import ROOT, command, signal_and_wait
from tests.lab.partition.nodes import SMALL, RunningCluster, advertise, running_cluster
from tests.waiting import DEADLINE_S, until

FOREIGN = json.dumps({"drop_to": ["127.0.0.1:1"]}).encode()
HEALED = [[], [], []]


@pytest.mark.slow
def test_it_reports_every_run_and_leaves_only_the_keys_of_others(
    cluster: RunningCluster, capsys: Captured
) -> None:
    cluster.nodes[0].put("/v1/kv/kvgossip-bench/not-yours", b"kept")
    assert main(cluster.argv("--runs", "2", "-o", "json")) == ExitCode.OK
    out, err = capsys.readouterr()
    result = json.loads(out)
    assert (result["is_correct"], len(result["runs"]), result["parameters"]["nodes"]) == (True, 2, 3)
    for run in result["runs"]:
        assert (run["differing_keys"], run["verified_keys"], run["writes"]) == (40, 124, 52)
        assert run["uncompressed_bytes"] > run["lacked_bytes"] > run["differing_bytes"] > 40 * 200
        assert (run["missing"][0], run["missing"][-1][1]) == ([0, 1], 0)
        assert "link_bytes" not in run
        assert run["rumors_entries"] + run["anti_entropy_entries"] >= 40
        phases = ("reconnect_s", "gossip_wait_s", "search_s", "transfer_s")
        assert sum(run[name] for name in phases) == pytest.approx(run["converged_s"], abs=0.001)
        assert run["replication_writes"] == 12
        assert 0 <= run["replication_p50_ms"] <= run["replication_p99_ms"]
    assert (result["parameters"]["zones"], result["parameters"]["tuning"]["mechanism"]) == (1, "rumors")
    assert "Run 2/2: Healing the partition\n" in err
    assert any(node.get("/v1/faults").json()["frames_dropped_to"] for node in cluster.nodes)
    assert cluster.dropped() == HEALED
    until(lambda: cluster.count_keys() == 3)
    assert cluster.nodes[2].get("/v1/kv/kvgossip-bench/not-yours").body == b"kept"
    cluster.nodes[0].call("DELETE", "/v1/kv/kvgossip-bench/not-yours")
    until(lambda: not cluster.count_keys())


@pytest.mark.slow
def test_the_table_and_the_plot_work_while_other_clients_write(
    cluster: RunningCluster, capsys: Captured, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvgossip.cli.lab.partition.terminal_width", lambda: 80)
    with other_client(cluster):
        assert main(cluster.argv("--plot", str(tmp_path / "heal.svg"))) == ExitCode.OK
    out = capsys.readouterr().out
    assert max(map(len, out.splitlines())) <= 80
    for text in ("Time to converge", "100% ", "OK: every key"):
        assert text in out
    assert "seconds since the partition ended" in (tmp_path / "heal.svg").read_text()


@pytest.mark.slow
def test_a_sweep_that_fails_prints_its_completed_runs_and_says_so(
    cluster: RunningCluster, capsys: Captured, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    verify, numbers = experiment.verify, count()

    async def fail_the_third(*arguments: Any) -> Any:
        if next(numbers) == 2:
            raise CommandError("the node is gone")
        return await verify(*arguments)

    monkeypatch.setattr(experiment, "verify", fail_the_third)
    varied = ("--vary", "duration=100ms,200ms", "--vary", "write-rate=130,260")
    argv = ["bench", "partition", "--url", ",".join(cluster.urls), "--keys", "50", *varied]
    assert main([*argv, "--plot", str(tmp_path / "sweep.svg")]) == ExitCode.FAILURE
    out, err = capsys.readouterr()
    assert [line.split()[:2] for line in out.splitlines() if line[1:5] == "00ms"][:3] == [
        ["100ms", "130"],
        ["100ms", "260"],
        ["100ms", "130"],
    ]
    for text in ("Run 3/20, duration=200ms, write-rate=130: ", "after 2 of 20 runs", "the node is gone"):
        assert text in err
    plot = (tmp_path / "sweep.svg").read_text()
    assert "Measured: " in out
    for text in ("Writes per second", "<!-- 260 -->", "after 2 of 20 runs"):
        assert text in plot


@contextmanager
def other_client(cluster: RunningCluster) -> Iterator[None]:
    stopped = Event()

    def write() -> None:
        for number in count():
            cluster.nodes[number % 3].put("/v1/kv/app/busy", b"%d" % number)
            if stopped.wait(0.005):
                return

    thread = Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


@pytest.mark.slow
def test_the_verification_finds_changed_lost_and_resurrected_keys(
    cluster: RunningCluster, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    verify = experiment.verify

    async def damage_then_verify(nodes: list[NodeClient], workload: Any, on_progress: Any) -> Any:
        names = list(workload.all_names())
        written = {write.name for write in workload.surviving_writes()}
        untouched = [name for name in names if name not in written]
        deleted = next(name for name in names if not workload.expected(name))
        siblings = next(name for name in names if name.kind is Kind.MV)
        for name, body in ((untouched[0], b"x"), (untouched[1], None), (deleted, b"x"), (siblings, b"x")):
            await nodes[-1].write(PlannedWrite(1, name, body))
        return await verify(nodes, workload, on_progress)

    monkeypatch.setattr(experiment, "verify", damage_then_verify)
    assert main(cluster.argv("--runs", "3")) == ExitCode.FAILURE
    out, err = capsys.readouterr()
    assert "FAILED: 4 keys" in out
    for problem in ("has the wrong value", "is missing", "was deleted, but", "has the wrong siblings"):
        assert problem in err
    until(lambda: not cluster.count_keys())


@pytest.mark.slow
def test_lost_response_counts_as_a_client_error_and_not_as_a_wrong_key(
    cluster: RunningCluster, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    write, numbers = NodeClient.write, count()

    async def lose_some(node: NodeClient, operation: PlannedWrite) -> Any:
        acknowledged = await write(node, operation)
        if next(numbers) < 5:
            raise CommandError("the response was lost")
        return acknowledged

    monkeypatch.setattr(NodeClient, "write", lose_some)
    assert main(cluster.argv()) == ExitCode.OK
    assert "5 requests failed" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_run_heals_and_deletes_its_keys(
    cluster: RunningCluster, number: signal.Signals
) -> None:
    with command(*cluster.argv()[:-2], "--duration", "1h") as process:
        until(lambda: all(cluster.dropped()))
        assert cluster.count_keys()
        for node in cluster.nodes:
            assert node.get("/v1/faults").json()["heals_in_s"] <= cluster_setup.LEASE_S, "in case of SIGKILL"
        assert signal_and_wait(process, number) == ExitCode.INTERRUPTED
    assert cluster.dropped() == HEALED
    until(lambda: not cluster.count_keys())


def test_one_interrupt_that_arrives_twice_does_not_skip_the_cleanup(monkeypatch: pytest.MonkeyPatch) -> None:
    """Under ``timeout``, both the terminal and the supervisor send it."""
    monkeypatch.setattr(tasks, "DUPLICATE_SIGNAL_S", 3_600)
    steps = []

    async def clean_up() -> None:
        signal.raise_signal(signal.SIGINT)
        for _ in range(20):  # the loop handles the signal meanwhile
            await asyncio.sleep(0)
        steps.append("cleaned up")

    async def measure() -> None:
        try:
            signal.raise_signal(signal.SIGINT)
            await asyncio.Event().wait()
        finally:
            await tasks.run_shielded(clean_up())

    inherited = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    try:
        with pytest.raises(KeyboardInterrupt):
            tasks.run_interruptibly(measure())
    finally:
        signal.signal(signal.SIGINT, inherited)
    assert steps == ["cleaned up"]


@pytest.mark.parametrize(
    ("zones", "side"),
    [("aab", [0, 1]), ("abaa", [0, 2, 3]), ("abc", [0]), ("aaaaa", [0, 1]), (["", "", ""], [0])],
)
def test_the_partition_follows_the_zones(zones: str, side: list[int]) -> None:
    members = [{"replica": str(index), "zone": zone} for index, zone in enumerate(zones)]
    nodes = [
        SimpleNamespace(
            members=AsyncMock(return_value=members),
            status=AsyncMock(return_value=SimpleNamespace(replica=str(index))),
        )
        for index in range(len(zones))
    ]
    assert list(asyncio.run(choose_sides(nodes, Split())).groups[0]) == side


def test_existing_fault_rules_are_left_alone(cluster: RunningCluster, capsys: Captured) -> None:
    cluster.nodes[1].call("POST", "/v1/faults", FOREIGN)
    assert main(cluster.argv()) == ExitCode.CONFLICT
    assert f"{cluster.urls[1]} already" in capsys.readouterr().err
    assert cluster.dropped() == [[], ["127.0.0.1:1"], []]
    cluster.nodes[1].call("DELETE", "/v1/faults")


@pytest.mark.slow
@pytest.mark.parametrize("duration", ["100ms", "1h"], ids=["at the heal", "at a renewal"])
def test_fault_rules_set_during_a_run_abort_it_and_are_preserved(
    cluster: RunningCluster, capsys: Captured, monkeypatch: pytest.MonkeyPatch, duration: str
) -> None:
    cut = cluster_setup.InjectedPartition.cut

    async def cut_and_be_replaced(partition: cluster_setup.InjectedPartition, sides: Sides) -> None:
        await cut(partition, sides)
        cluster.nodes[0].call("POST", "/v1/faults", FOREIGN)

    monkeypatch.setattr(cluster_setup.InjectedPartition, "cut", cut_and_be_replaced)
    monkeypatch.setattr(cluster_setup, "RENEW_S", 0.01 if duration == "1h" else 3_600)
    assert main([*cluster.argv()[:-2], "--duration", duration]) == ExitCode.CONFLICT
    assert "did not hold" in capsys.readouterr().err
    assert cluster.dropped() == [["127.0.0.1:1"], [], []]
    until(lambda: not cluster.count_keys())
    cluster.nodes[0].call("DELETE", "/v1/faults")


def test_no_node_may_be_listed_twice(cluster: RunningCluster, capsys: Captured) -> None:
    first = cluster.urls[0]
    assert main(["bench", "partition", "--url", f"{first},{first}"]) == ExitCode.USAGE
    assert "both point to n1" in capsys.readouterr().err


@pytest.mark.slow
def test_nodes_must_allow_faults(capsys: Captured) -> None:
    with running_cluster(2) as closed:
        assert main(closed.argv()) == ExitCode.USAGE
        assert "--allow-faults" in capsys.readouterr().err
        assert closed.nodes[0].get("/v1/status").json()["entries"] == 0


@pytest.mark.slow
def test_it_uses_tls_and_needs_only_its_own_prefix_and_the_operate_permission(
    tmp_path: Path, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority, accounts = trustme.CA(), tmp_path / "accounts"
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(str(tmp_path / "node.pem"))
    permissions = {
        "bench": ("--operate", "--write", "kvgossip-bench/"),
        "writer": ("--observe", "--write", "kvgossip-bench/"),
        "operator": ("--operate",),
    }
    for name, flags in permissions.items():
        assert main(["account", "add", name, *flags, "--token", "--accounts", str(accounts)]) == ExitCode.OK
        (tmp_path / name).write_text(capsys.readouterr().out)
    with running_cluster(2, allow_faults=True, accounts=accounts, tls_cert=tmp_path / "node.pem") as secured:
        advertise(secured.urls, monkeypatch)
        urls = secured.urls[0].replace("http:", "https:")
        argv = ["bench", "partition", "--url", urls, "--ca-file", str(tmp_path / "ca.pem"), *SMALL]
        for name in ("writer", "operator"):
            assert main([*argv, "--token-file", str(tmp_path / name)]) != ExitCode.OK
            (line,) = capsys.readouterr().err.splitlines()
            assert "permission" in line
        monkeypatch.setenv("KVGOSSIP_TOKEN_FILE", str(tmp_path / "bench"))
        assert main(argv) == ExitCode.OK


@pytest.mark.slow
def test_chaos_script_works_with_a_subset_of_the_nodes(cluster: RunningCluster) -> None:
    script = [sys.executable, str(ROOT / "docker" / "chaos.py"), "--rounds", "2", "--cut-s", "0.1"]
    done = subprocess.run(
        [*script, "--rng-seed", "7", *cluster.urls[:2]],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    assert (done.returncode, done.stderr, done.stdout.count("converged")) == (0, "", 2), done.stdout
    assert done.stdout.startswith("chaos: --rng-seed 7\nround 1: split n")
    assert cluster.dropped() == HEALED
    until(lambda: not cluster.count_keys("chaos/"))
