"""``simulation ttl``, and the reductions that keep its search small."""

import subprocess
import sys

import pytest

from tests.sim.ttl_cases import EXPIRING_SET, MUTANTS
from tests.simulation.__main__ import main
from tests.simulation.mutants.runner import mutated_package
from tests.simulation.ttl.cluster import START_MS, STEP_MS, WAIT, WAIT_MS, Cluster
from tests.simulation.ttl.search import (
    SCENARIOS,
    Counterexample,
    check_scenario,
    distinct_scenarios,
    explore,
    minimal_counterexamples,
)

COMMAND = [sys.executable, "-m", "tests.simulation", "ttl"]


def test_a_starting_state_counts_as_the_first_operation() -> None:
    assert check_scenario(EXPIRING_SET, depth=1).history_count == 1


def test_a_skipped_scenario_starts_one_step_after_an_empty_one() -> None:
    for scenario in SCENARIOS:
        if scenario in distinct_scenarios():
            continue
        empty = scenario._replace(start=None)
        assert empty in distinct_scenarios()
        stepped = Cluster.start(empty, START_MS - STEP_MS).after(f"a: {scenario.start}")
        assert stepped._replace(scenario=scenario, history=()) == Cluster.start(scenario)


def test_a_skipped_wait_only_shifts_the_time() -> None:
    for scenario in SCENARIOS:
        start = Cluster.start(scenario)
        successors = {cluster.history[0]: cluster for cluster in explore(start, depth=1)}
        if WAIT in successors:
            continue
        waited = Cluster.start(scenario, START_MS - WAIT_MS).after(WAIT)
        for step, expected in successors.items():
            assert waited.after(step).rows_by_node() == expected.rows_by_node()
            assert waited.after(step).events == expected.events


def test_a_counterexample_hides_only_longer_ones_of_the_same_rule() -> None:
    short = Counterexample(("a: SET", "b: DEL"), "first rule", "")
    padded = short._replace(history=("a: SET", WAIT, WAIT, "b: DEL"))
    other_rule = padded._replace(rule="second rule")
    assert minimal_counterexamples([padded, other_rule, short]) == [short, other_rule]


@pytest.mark.parametrize("flag", ["--depth", "--jobs"])
def test_zero_is_rejected(flag: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["ttl", flag, "0"]) == 2
    assert flag in capsys.readouterr().err


@pytest.mark.slow
def test_the_command_fails_only_with_a_bug() -> None:
    command = [*COMMAND, "--depth", "2", "-j", "2"]
    assert subprocess.check_output(command, text=True).endswith(" histories, 0 broken\n")
    mutant = next(mutant for mutant in MUTANTS if mutant.name == "a-write-outruns-the-expiry")
    with mutated_package(mutant) as (directory, environment):
        result = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True)
    assert result.returncode == 1
    assert f"[a: INCR] breaks {mutant.invariant}" in result.stdout
