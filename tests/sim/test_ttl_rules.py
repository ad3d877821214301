"""The four TTL rules (``tests/simulation/ttl/rules.py``), on enumerated histories and against mutants."""

import subprocess
import sys
from functools import reduce
from random import Random

import pytest

from tests.sim.ttl_cases import EXPIRING_SET, MUTANTS, run_counter
from tests.simulation.mutants.runner import mutated_package
from tests.simulation.ttl import rules
from tests.simulation.ttl.cluster import Cluster, Scenario
from tests.simulation.ttl.node import merge, read
from tests.simulation.ttl.search import SCENARIOS, check, explore, random_walk
from tests.simulation.world.mutant import Mutant
from tests.suites import cases

EXPIRING_MAP = Scenario("map", "HINCRBY x + EXPIRE short", is_partitioned=True, skews_ms=(0, 0))
SKEWED_COUNTER = Scenario("counter", "INCR EX short", is_partitioned=False, skews_ms=(0, 1_500))
HISTORIES = {
    rules.RENEWALS_PROTECT_WRITES: (
        EXPIRING_SET,
        ["a: EXPIRE long", "a: SADD z", "wait", "b: SADD x + EXPIRE short"],
    ),
    rules.DELETES_ARE_FINAL: (EXPIRING_MAP, ["b: DEL", "a: HINCRBY x"]),
    rules.REPORTED_TTL_IS_TRUE: (EXPIRING_MAP, ["b: PERSIST", "wait", "a: HINCRBY x"]),
    rules.EXPIRY_IS_ON_TIME: (SKEWED_COUNTER, ["a: INCR"]),
}
"""For each rule, a history in which its mutant violates it."""
COUNTER_HISTORIES = (
    (None, (0, 0), "a: SET EX short; b: INCR; wait and sweep"),
    (None, (0, 0), "a: SET EX short; b: INCR; wait; a: SET"),
    (None, (0, 0), "a: SET EX short; b: SET; b: INCR; a: DEL"),
    (None, (0, 0), "a: INCR EX short; b: SET; wait; b: PERSIST"),
    (None, (0, 0), "a: INCR EX short; b: SET; b: INCR; wait; b: SET"),
    (None, (0, 0), "a: INCR EX short; b: SET; b: INCR; b: DEL"),
    (None, (400, 0), "a: SET EX short; b: INCR EX short; wait; b: INCR + EXPIRE long"),
    (None, (0, 1_500), "a: SET EX short; a: sync; a: INCR + EXPIRE long; b: SET"),
    ("SET EX short", (400, 0), "wait; a: INCR + EXPIRE long; b: EXPIRE short"),
    ("SET EX short", (0, 0), "a: SET; b: INCR; a: DEL"),
    ("SET EX short", (0, 0), "a: SET EX short; b: INCR; a: DEL"),
    ("INCR EX short", (0, 1_500), "a: DEL; a: sync; b: INCR; a: sync; a: INCR"),
    ("INCR EX short", (0, 1_500), "a: SET EX short; wait; a: INCR"),
    ("INCR EX short", (0, 1_500), "b: INCR; a: sync; a: INCR"),
    ("SET EX short", (0, 1_500, 0), "c: SET; a: INCR"),
    ("SET EX short", (0, 400, 0), "b: EXPIRE short; c: SET EX short; b: sync; c: INCR"),
    ("SET EX short", (0, 0, 0), "c: SET EX short; a: PERSIST; b: INCR + EXPIRE long; c: sync; a: INCR"),
)
"""Regression cases: the start, the clock skews and the steps of a partitioned history."""
PRINT_VIOLATED_RULES = """
from functools import reduce
from tests.simulation.ttl.cluster import Cluster, Scenario
from tests.simulation.ttl.search import find_violations
for violation in find_violations(reduce(Cluster.after, {history!r}, Cluster.start({scenario!r}))):
    print(violation.invariant)
"""


@pytest.mark.slow
@cases("scenario", SCENARIOS, ids=str, quick=3)
def test_rules_hold_in_every_history_of_two_steps(scenario: Scenario) -> None:
    for cluster in explore(Cluster.start(scenario), depth=2):
        check(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("scenario", [s for s in SCENARIOS if s.data_type == "set"], ids=str)
def test_rules_hold_for_sets_in_every_history_of_three_steps(scenario: Scenario) -> None:
    for cluster in explore(Cluster.start(scenario), depth=3):
        check(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_each_rule_catches_its_mutant(mutant: Mutant) -> None:
    scenario, history = HISTORIES[mutant.invariant]
    check(reduce(Cluster.after, history, Cluster.start(scenario)))
    command = [sys.executable, "-c", PRINT_VIOLATED_RULES.format(scenario=scenario, history=history)]
    with mutated_package(mutant) as (directory, environment):
        violated = subprocess.check_output(command, cwd=directory, env=environment, text=True)
    assert mutant.invariant in violated.split()


@pytest.mark.slow
def test_rules_hold_for_an_expiring_set_in_every_history_of_four_steps() -> None:
    for cluster in explore(Cluster.start(EXPIRING_SET), depth=4):
        check(cluster)


@pytest.mark.slow
def test_rules_hold_in_random_histories_on_three_nodes() -> None:
    for seed in range(1_000):
        for cluster in random_walk(Random(seed), length=10):
            check(cluster)


@pytest.mark.parametrize(("start", "skews_ms", "history"), COUNTER_HISTORIES)
def test_rules_hold_in_a_counter_history(start: str | None, skews_ms: tuple[int, ...], history: str) -> None:
    check(run_counter(start, skews_ms, history))


@pytest.mark.parametrize(
    "history",
    [
        "a: SET; a: sync; a: SET; b: EXPIRE long",
        "a: SET; a: sync; a: DEL; b: EXPIRE long",
        "a: SET; a: sync; a: SET EX short; b: EXPIRE long; wait",
        "b: SET; a: SET EX short; b: EXPIRE long",
    ],
)
def test_increment_does_not_revive_a_touch_that_lost_to_a_put_or_delete(history: str) -> None:
    def reported_expiry_ms(cluster: Cluster) -> int:
        check(cluster)
        return read(reduce(merge, cluster.rows_by_node()), cluster.now_ms).expires_ms

    converged = run_counter(None, (0, 0), history).after("a: sync")
    assert reported_expiry_ms(converged.after("a: INCR")) == reported_expiry_ms(converged)
