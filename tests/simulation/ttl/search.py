"""Enumerates histories, checks the state to which each converges, and reports minimal counterexamples.

After each history, the partition heals, both immediately and after a later sweep, and the key is read at
every expiry time. The search skips steps that change no data, and histories that only repeat another one at a
later time. It does not cover tombstone GC, restarts, the TTLs of single elements, or the old TTL format.
"""

from collections.abc import Iterator
from functools import partial, reduce
from itertools import chain, combinations
from random import Random
from typing import NamedTuple

from tests.simulation.ttl.cluster import SWEEP, SYNC, WAIT, WAIT_MS, Cluster, Scenario
from tests.simulation.ttl.commands import DATA_TYPES, undeleted_writes
from tests.simulation.ttl.node import Rows, merge, read, sweep
from tests.simulation.ttl.rules import Oracle
from tests.simulation.world.checker import Violation

SKEWS_MS = ((0, 0), (400, 0), (0, 1_500))
"""No skew, a skew below the short TTL, and one above it.

With the second, one ``wait`` after node a has set a short TTL, that TTL has run out on a but not on b.
"""
SCENARIOS = tuple(
    Scenario(name, start, is_partitioned, skews_ms)
    for skews_ms in SKEWS_MS
    for is_partitioned in (True, False)
    for name, data_type in DATA_TYPES.items()
    for start in data_type.starts
)


class Counterexample(NamedTuple):
    history: tuple[str, ...]
    rule: str
    detail: str


class Report(NamedTuple):
    scenario: Scenario
    history_count: int
    failure_count: int
    """The number of histories that break at least one rule."""
    counterexamples: list[Counterexample]
    """The failures that contain no shorter failure of the same rule, shortest first."""


def distinct_scenarios() -> list[Scenario]:
    """Return the scenarios, except those whose histories all occur in another one."""
    distinct = [scenario for scenario in SCENARIOS if not _is_start_an_ordinary_step(scenario)]
    return sorted(distinct, key=lambda scenario: scenario.data_type)  # one type's runs share cached states


def check_scenario(scenario: Scenario, depth: int) -> Report:
    """Check the histories of up to ``depth`` operations. A non-empty starting state counts as the first."""
    start = Cluster.start(scenario)
    clusters = explore(start, depth) if scenario.start is None else chain([start], explore(start, depth - 1))
    history_count = 0
    failures: list[Counterexample] = []
    for cluster in clusters:
        history_count += 1
        details_by_rule: dict[str, str] = {}
        for violation in find_violations(cluster):
            details_by_rule.setdefault(violation.invariant, violation.detail)
        for rule, detail in details_by_rule.items():
            failures.append(Counterexample(cluster.history, rule, detail))
    failed_histories = {failure.history for failure in failures}
    return Report(scenario, history_count, len(failed_histories), minimal_counterexamples(failures))


def minimal_counterexamples(failures: list[Counterexample]) -> list[Counterexample]:
    """Drop each failure that only adds steps to another failure of the same rule."""
    known = {(failure.history, failure.rule) for failure in failures}
    minimal = []
    for failure in failures:
        lengths = range(len(failure.history))
        subsequences = chain.from_iterable(combinations(failure.history, length) for length in lengths)
        if not any((steps, failure.rule) in known for steps in subsequences):
            minimal.append(failure)
    return sorted(minimal, key=lambda failure: len(failure.history))


def _is_start_an_ordinary_step(scenario: Scenario) -> bool:
    """Return True if one step of node a leads from the empty state to the start of this scenario.

    That requires a connected cluster. It also requires that no clock is ahead of a's, because the starting
    command runs before a has heard of the other clocks, and a step runs afterwards.
    """
    has_fastest_clock = scenario.skews_ms[0] == max(scenario.skews_ms)
    return scenario.start is not None and not scenario.is_partitioned and has_fastest_clock


# -- enumerating and checking histories


def explore(cluster: Cluster, depth: int) -> Iterator[Cluster]:
    """Yield the cluster after each sequence of up to ``depth`` further steps, depth first."""
    if depth == 0:
        return
    outcomes = set()  # two commands can have the same outcome, such as both kinds of INCR on a live counter
    for step in cluster.scenario.steps():
        successor = cluster.after(step)
        outcome = (successor.now_ms, successor.members, successor.events[len(cluster.events) :])
        if outcome in outcomes or _is_redundant(step, cluster, successor):
            continue
        outcomes.add(outcome)
        yield successor
        yield from explore(successor, depth - 1)


def random_walk(rng: Random, length: int) -> Iterator[Cluster]:
    """Yield the cluster after each step of a random history on three nodes."""
    scenario = rng.choice(SCENARIOS)
    skews_ms = [*scenario.skews_ms, 0]
    rng.shuffle(skews_ms)
    cluster = Cluster.start(scenario._replace(skews_ms=tuple(skews_ms)))
    steps = cluster.scenario.steps()
    # Commands far outnumber the other steps, which would be rare with equal weights.
    weights = [3 if step.endswith((WAIT, SWEEP, SYNC)) else 1 for step in steps]
    for step in rng.choices(steps, weights, k=length):
        cluster = cluster.after(step)
        yield cluster


def check(cluster: Cluster) -> None:
    """Raise the first ``Violation``, with the history that leads to it."""
    for violation in find_violations(cluster):
        history = "; ".join(cluster.history)
        raise Violation(violation.invariant, f"{violation.detail} after [{history}] in {cluster.scenario}")


def find_violations(cluster: Cluster) -> Iterator[Violation]:
    """Heal the partition, either now or after the short TTLs have run out, and check all later reads."""
    skew_ms = max(cluster.scenario.skews_ms)

    def check_reads(oracle: Oracle, rows: Rows, from_ms: int) -> Iterator[Violation]:
        return oracle.check(partial(read, rows), slowest_ms=from_ms, fastest_ms=from_ms + skew_ms)

    # A partitioned node may sweep a value before it hears of a longer TTL, which the oracle must allow for.
    swept_in_partition = cluster.scenario.is_partitioned and SWEEP in cluster.history
    oracle = Oracle(cluster.events, swept_in_partition=swept_in_partition)
    healed = reduce(merge, cluster.rows_by_node())
    yield from check_reads(oracle, healed, cluster.now_ms)

    # A merge does not depend on the time, so a later heal differs only if a sweep has changed some row.
    later_ms = cluster.now_ms + skew_ms + WAIT_MS
    healed_then_swept = sweep(healed, later_ms)
    if healed_then_swept != healed:
        yield from check_reads(oracle, healed_then_swept, later_ms)
    swept_then_healed = reduce(merge, [sweep(rows, later_ms) for rows in cluster.rows_by_node()])
    if swept_then_healed not in (healed, healed_then_swept):
        oracle = Oracle(cluster.events, swept_in_partition=True)
        yield from check_reads(oracle, swept_then_healed, later_ms)


def _is_redundant(step: str, before: Cluster, after: Cluster) -> bool:
    """Return True if a step had no effect, or only mirrors another history or shifts it in time."""
    if _mirrors_step_on_node_a(step, before):
        return True
    if step == WAIT:
        return _would_wait_only_delay_start(before)
    has_same_rows = after.rows_by_node() == before.rows_by_node()
    return has_same_rows and undeleted_writes(after.events) == undeleted_writes(before.events)


def _mirrors_step_on_node_a(step: str, cluster: Cluster) -> bool:
    """Empty nodes with equal clocks are interchangeable, so only node a needs to make the first request."""
    return step.startswith("b:") and not cluster.events and not any(cluster.scenario.skews_ms)


def _would_wait_only_delay_start(cluster: Cluster) -> bool:
    """Return True if no request was made yet, and a wait would advance all timestamps equally.

    The initial sync pushes a slow node's hybrid logical clock ahead of its wall clock. During a partition
    nothing pushes it further, so a wait shrinks that lead, and can change which of two writes wins.
    """
    is_skewed_partition = cluster.scenario.is_partitioned and any(cluster.scenario.skews_ms)
    return not cluster.events and not is_skewed_partition
