"""``bench partition --partitions``: every heal of one cluster is measured, verified and reported."""

import csv
import json
from itertools import pairwise
from pathlib import Path
from statistics import median

import pytest

from kvgossip.cli.main import main
from kvgossip.config import Tuning
from kvgossip.lab.partition import experiment
from kvgossip.lab.partition.measurements import ExperimentPlan
from kvgossip.lab.partition.simulated.target import SimulatedTarget, simulate
from tests.cli.commands import Captured
from tests.lab.partition.nodes import RunningCluster
from tests.waiting import until

SIMULATED = "bench partition --simulate --nodes 2 --keys 20 --differences 20"


def output_of(flags: str, capsys: Captured) -> str:
    assert main(f"{SIMULATED} {flags}".split()) == 0
    return capsys.readouterr().out


@pytest.mark.slow
def test_each_run_lists_its_heals_and_the_first_equals_a_single_partition(capsys: Captured) -> None:
    single = json.loads(output_of("--duration 2s -o json", capsys))
    result = json.loads(output_of("--partitions 3 --runs 2 -o json", capsys))
    heals = [heal for run in result["runs"] for heal in run["heals"]]
    assert [heal["seed"] for heal in heals] == [1, 1, 1, 2, 2, 2]
    assert [heal["verified_keys"] for heal in heals] == [22, 24, 26] * 2
    assert {(heal["differing_keys"], heal["client_errors"]) for heal in heals} == {(20, 0)}
    assert single["runs"][0].items() < heals[0].items()
    assert result.keys() - single.keys() == {"converged_max_s"}
    times_s = [heal["converged_s"] for heal in heals]
    assert result["converged_max_s"] == max(times_s)
    assert result["median"]["converged_s"] == round(median(times_s), 4)
    for earlier, later in pairwise(heals[:3]):
        end_s = earlier["started_s"] + earlier["partition_s"] + earlier["converged_s"]
        assert 5.001 < later["started_s"] - end_s < 6


@pytest.mark.slow
@pytest.mark.parametrize("flags", ["--rtt 80ms --runs 2", "--one-way"])
def test_the_table_and_the_plot_name_the_longest_heal(flags: str, capsys: Captured, tmp_path: Path) -> None:
    text = output_of(f"--partitions 2 {flags} --plot {tmp_path}/heals.svg", capsys)
    assert text.count(" OK\n") == (4 if "--runs" in flags else 2)
    assert "2 sides of 1 node each" in " ".join(text.split())
    (summary,) = (line for line in text.splitlines() if "and the longest" in line)
    assert summary in (tmp_path / "heals.svg").read_text()


@pytest.mark.slow
def test_a_sweep_has_a_row_for_each_heal_but_judges_runs(capsys: Captured, tmp_path: Path) -> None:
    text = output_of(f"--vary partitions=3,4 --runs 1 -o csv --plot {tmp_path}/sweep.svg", capsys)
    assert [row["partition"] for row in csv.DictReader(text.splitlines())] == list("1231234")
    assert "needs at least 3 runs" in (tmp_path / "sweep.json").read_text()


@pytest.mark.slow
def test_conflicts_are_counted_once_and_the_cluster_is_cleaned(
    cluster: RunningCluster, capsys: Captured
) -> None:
    assert main(cluster.argv("--partitions", "3", "--pause", "1ms", "--conflicts", "-o", "json")) == 0
    (run,) = json.loads(capsys.readouterr().out)["runs"]
    assert [(heal["lost_writes"], heal["client_errors"]) for heal in run["heals"]] == [(8, 0)] * 3
    assert cluster.dropped() == [[], [], []]
    until(lambda: not cluster.count_keys())


@pytest.fixture
def second_heal_is_wrong(monkeypatch: pytest.MonkeyPatch) -> None:
    """Overwrite a key that only the first partition changed, just before the second verification."""
    verify, changed = experiment.verify, []

    async def damage_and_verify(nodes, workload, on_progress):
        changed.append({each.name.key for each in workload.surviving_writes() if each.name.kind.name == "KV"})
        if len(changed) == 2:
            await nodes[0].put(min(changed[0] - changed[1]), b"wrong")
        return await verify(nodes, workload, on_progress)

    monkeypatch.setattr(experiment, "verify", damage_and_verify)


@pytest.mark.usefixtures("second_heal_is_wrong")
def test_a_wrong_key_ends_the_run() -> None:
    run = simulate(SimulatedTarget(2, None, 1, Tuning()), ExperimentPlan(40, 10, 0.2, partition_count=3), 1)
    assert [heal.verification.wrong_count for heal in run.heals] == [0, 1]


@pytest.mark.slow
@pytest.mark.usefixtures("second_heal_is_wrong")
def test_a_wrong_key_after_a_later_heal_fails_the_command(cluster: RunningCluster, capsys: Captured) -> None:
    assert main(cluster.argv("--partitions", "3", "--pause", "1ms", "--runs", "2", "-o", "json")) == 1
    (run,) = json.loads(capsys.readouterr().out)["runs"]
    assert (run["wrong_keys"], len(run["heals"])) == (1, 2)
    until(lambda: not cluster.count_keys())
