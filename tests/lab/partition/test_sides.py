"""``--split`` and ``--one-way`` on simulated, local and running clusters."""

import asyncio
import json

import pytest

from kvgossip.cli.main import main
from kvgossip.config import Tuning
from kvgossip.lab.partition.cluster_setup import InjectedPartition
from kvgossip.lab.partition.measurements import ExperimentPlan, has_crossed
from kvgossip.lab.partition.node_client import clients_of, close_all, total_of
from kvgossip.lab.partition.result import figures_of
from kvgossip.lab.partition.sides import Split
from kvgossip.lab.partition.simulated.nodes import SimulatedNode
from kvgossip.lab.partition.simulated.target import SimulatedTarget, simulate
from kvgossip.model.ids import make_key
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.remote.nodes import Nodes
from tests.lab.partition.nodes import SMALL, RunningCluster


@pytest.mark.parametrize(
    ("split", "counts"),
    [
        (Split((2, 1)), [(1, 1), (1, 1), (2, 2)]),
        (Split((1, 1, 1)), [(2, 2)] * 3),
        (Split((1, 2), is_one_way=True), [(2, 0), (0, 1), (0, 1)]),
        (Split((1, 1, 1), is_one_way=True), [(2, 0), (1, 1), (0, 2)]),
    ],
)
def test_the_fault_rules_follow_the_split(split, counts, cluster: RunningCluster):
    async def rules_while_cut():
        nodes = clients_of(Nodes(",".join(cluster.urls)))
        partition = InjectedPartition(nodes)
        await partition.cut(split.sides(3))
        rules = [await node.json("GET", "/v1/faults") for node in nodes]
        await partition.heal()
        close_all(nodes)
        return rules

    assert [
        (len(each["drop_to"]), len(each["drop_from"])) for each in asyncio.run(rules_while_cut())
    ] == counts
    assert not any(cluster.dropped())


def test_the_open_direction_does_not_count_as_reconnected() -> None:
    sides = Split(is_one_way=True).sides(2)
    assert not has_crossed([{1: 5}, {0: 9_000}], sides, at_s=1)
    assert has_crossed([{1: 9_000}, {0: 5}], sides, at_s=1)


def test_each_of_three_sides_lacks_the_writes_of_the_other_two() -> None:
    run = simulate(
        SimulatedTarget(3, None, 1, Tuning(), split=Split((1, 1, 1))), ExperimentPlan(10, 10, 0.1), 1
    )
    assert [{write.side for write in writes} for writes in run.lacked] == [{1, 2}, {0, 2}, {0, 1}]
    assert (run.is_correct, run.verification.key_count, run.missing_entry_count) == (True, 11, 22)


@pytest.mark.slow
def test_writes_cross_a_one_way_partition_until_the_connection_times_out() -> None:
    both, one = (
        simulate(
            SimulatedTarget(3, None, 1, Tuning(), split=Split((1, 2), each)), ExperimentPlan(60, 60, 6), 1
        )
        for each in (False, True)
    )
    assert one.is_correct
    assert 0 < len(one.lacked[0]) < len(both.lacked[0])
    assert len(one.lacked[1]) == len(both.lacked[1])
    assert one.missing_entry_count == total_of(one.received, "entries")


def test_a_write_that_crossed_before_it_was_overwritten_lost_no_conflict(monkeypatch):
    write, acknowledged, overwritten = SimulatedNode.write, [], set()

    async def record(node, operation):
        key = make_key(operation.name.kind, operation.name.key.encode())
        if (earlier := node.replica.rows.get(key)) is not None:
            overwritten.update(earlier.dots())
        dot, timestamp = await write(node, operation)
        acknowledged.append((node, key, dot))
        return dot, timestamp

    monkeypatch.setattr(SimulatedNode, "write", record)
    target = SimulatedTarget(2, None, 1, Tuning(), split=Split(is_one_way=True))
    run = simulate(target, ExperimentPlan(100, 100, 1), 1)
    gone = {dot for node, key, dot in acknowledged if dot not in node.replica.rows.get(key).dots()}
    assert 0 < figures_of(run)["lost_writes"] == len(gone - overwritten) < len(gone)


def test_a_split_must_fit_the_running_cluster(cluster: RunningCluster, capsys):
    assert main(cluster.argv("--split", "2,2")) == ExitCode.USAGE
    assert "2+2 needs 4 nodes" in capsys.readouterr().err


@pytest.mark.slow
def test_a_running_cluster_is_verified_after_every_shape(cluster: RunningCluster, capsys):
    flags = "--vary split=2+1,1+1+1 --vary one-way=no,yes --runs 1 -o json"
    assert main(cluster.argv(*flags.split())) == ExitCode.OK
    points = json.loads(capsys.readouterr().out)["points"]
    shapes = [(each["parameters"]["split"], each["parameters"]["is_one_way"]) for each in points]
    assert shapes == [([2, 1], False), ([2, 1], True), ([1, 1, 1], False), ([1, 1, 1], True)]
    assert {each["median"]["verified_keys"] for each in points} == {124}


@pytest.mark.linux
@pytest.mark.slow
def test_three_local_sides_are_three_zones_on_an_emulated_link(capsys):
    flags = "--split 1,1,1 --rtt 10ms --anti-entropy-interval 500ms --conflicts -o json"
    assert main(["bench", "partition", *SMALL, *flags.split()]) == ExitCode.OK
    result = json.loads(capsys.readouterr().out)
    assert (result["parameters"]["zones"], result["median"]["lost_writes"]) == (3, 8)
