"""The operator histories contain what they are meant to test, and each of their checkers can fail."""

from dataclasses import replace

import pytest

from tests.simulation.checkers.convergence import Convergence
from tests.simulation.clients.recovery import read_groups
from tests.simulation.faults.deployment import Deployment, Seeds, Storage
from tests.simulation.faults.operator_plan import Act, Plan, Step, draw_plan
from tests.simulation.mutants import MUTANTS
from tests.simulation.scenarios import operator_histories
from tests.simulation.world.checker import Violation

SEEDS = (4, 10, 15)
"""If a change moves these histories, take others from the output of ``simulation datatypes``."""


def test_every_checker_has_a_mutant() -> None:
    names = [checker.__name__ for checker in operator_histories.MEMBERSHIP_CHECKERS]
    assert set(names) <= {mutant.invariant for mutant in MUTANTS}


def test_plans_have_every_kind_of_node_and_seed_list_and_leave_nodes_away() -> None:
    plans = [draw_plan(seed) for seed in range(40)]
    assert {plan.seeds for plan in plans} == set(Seeds)
    assert {storage for plan in plans for storage in plan.storages} == set(Storage)
    assert any(plan.away for plan in plans)


@pytest.mark.slow
def test_every_kind_of_step_takes_effect() -> None:
    histories = [operator_histories.run(seed) for seed in SEEDS]
    assert [act for act in Act if not any(counts[act] for counts in histories)] == []


def test_a_member_that_leaves_just_before_a_week_passes_may_be_forgotten() -> None:
    starts = (Step(500, Act.START, (0,)), Step(500, Act.START, (1,)))
    steps = (*starts, Step(40_200, Act.LEAVE, (1,)), Step(100, Act.WEEK))
    counts = operator_histories.run_plan(Plan(0, (Storage.DURABLE,) * 2, Seeds.FIRST, steps, away=(1,)))
    assert counts[Act.LEAVE] == 1


@pytest.mark.slow
def test_a_new_node_that_completes_a_majority_may_forget_at_once() -> None:
    starts = (Step(500, Act.START, (0,)), Step(500, Act.START, (1,)))
    steps = (*starts, Step(8_000, Act.STOP, (1,)), Step(8_000, Act.WEEK))
    counts = operator_histories.run_plan(Plan(0, (Storage.DURABLE,) * 4, Seeds.FIRST, steps, away=(1,)))
    assert counts[Act.STOP] == 1


def test_nodes_in_contact_must_have_equal_roots() -> None:
    deployment = Deployment(0, [Storage.DURABLE] * 2, Seeds.FIRST, [Convergence])
    for node in deployment.nodes:
        deployment.start(node)
    deployment.harness.run(3_000)
    checker, (group,) = deployment.cluster.checkers[0], read_groups(deployment.cluster)
    checker.on_recovered([group])
    first, second = group.conditions
    with pytest.raises(Violation, match="different Merkle roots"):
        checker.on_recovered([replace(group, conditions=[first, second._replace(root="another")])])


@pytest.mark.slow
def test_a_member_that_stopped_after_the_last_sample_may_be_forgotten() -> None:
    """A week passes while the member stops, so the last sample still shows it running."""
    assert operator_histories.run(1131)["week"] == 2
