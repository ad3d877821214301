"""Rare but valid histories that the checkers must accept, each with the closest one that they must reject."""

from contextlib import nullcontext

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from tests.sim.scripted_history import KV, MV, ScriptedHistory, clock, dot, kv, mv, start_bootstrap
from tests.simulation.checkers.bootstrap import WholeBeforeServing
from tests.simulation.checkers.convergence import Convergence
from tests.simulation.checkers.counter_semantics import ChangesAddUp
from tests.simulation.checkers.deletes import NoResurrection
from tests.simulation.checkers.durability import AckedWritesSurvive, DurableBeforeSeen
from tests.simulation.world.checker import Checker, Violation
from tests.simulation.world.history import COUNTER_PREFIX, CounterOperation, Op

A1, A2, B1, C1 = dot(1, 1), dot(1, 2), dot(2, 1), dot(3, 1)
COUNTER = Key(COUNTER_PREFIX + b"c")


def test_restored_directory_is_a_bootstrap_source() -> None:
    def serve(*, has_copied: bool) -> None:
        script = ScriptedHistory(WholeBeforeServing)
        early = {KV: kv(A1, 10, b"a")}
        script.persist(1, early, A1)
        backup = script.oracle.copy_disk("n1")
        for node in (1, 3):
            script.persist(node, {**early, MV: mv([A2], (A2, b"b"))}, A1, A2)
        start_bootstrap(script, "n2")
        script.oracle.replace("n1", backup)
        script.checker.on_disk_replaced("n1")
        if has_copied:
            script.persist(2, early, A1)
        script.checker.on_serving("n2", {"n1", "n3"})

    serve(has_copied=True)
    with pytest.raises(Violation, match="lacks 1 keys"):
        serve(has_copied=False)


def test_node_with_only_counters_is_a_bootstrap_source() -> None:
    def serve(*, has_copied: bool) -> None:
        script = ScriptedHistory(WholeBeforeServing)
        counters = {COUNTER: kv(A1, 10, b"1")}
        script.persist(1, counters, A1)
        script.persist(3, {KV: kv(C1, 10, b"c")}, C1)
        start_bootstrap(script, "n2")
        if has_copied:
            script.persist(2, counters, A1)
        script.checker.on_serving("n2", {"n1", "n3"})

    serve(has_copied=True)
    with pytest.raises(Violation, match="lacks 1 keys"):
        serve(has_copied=False)


def test_node_between_two_clusters_is_a_bootstrap_source_in_the_one_it_joined() -> None:
    def serve(*, members: set[str]) -> None:
        script = ScriptedHistory(WholeBeforeServing)
        first = {KV: kv(A1, 10, b"a")}
        script.persist(1, {**first, MV: mv([A2], (A2, b"b"))}, A1, A2)
        script.persist(3, first, A1)
        script.oracle.foreign.nodes.add("n3")
        script.oracle.foreign.undecided_nodes.add("n3")
        start_bootstrap(script, "n2")
        script.persist(2, first, A1)
        script.checker.on_serving("n2", members)

    serve(members={"n1", "n3"})
    with pytest.raises(Violation, match="lacks 1 keys"):
        serve(members={"n1"})


def test_value_may_expire_before_a_frozen_node_commits_it() -> None:
    def commit_tombstone(*, was_frozen: bool, wall_ms: int) -> None:
        script = ScriptedHistory(Convergence)
        put = script.invoke(1, KV, b"a")
        put.value, put.is_excused = Value(b"a", expires_ms=1_000), was_frozen
        script.history.wall_ms = lambda: wall_ms
        script.persist(1, {KV: kv(A1, 10, None)}, A1)

    commit_tombstone(was_frozen=True, wall_ms=2_000)
    with pytest.raises(Violation, match="no client wrote"):
        commit_tombstone(was_frozen=True, wall_ms=500)
    with pytest.raises(Violation, match="no client wrote"):
        commit_tombstone(was_frozen=False, wall_ms=2_000)


def test_delete_that_observed_an_increment_cancels_the_earlier_ones_of_its_writer() -> None:
    def delete_both(first: Dot, second: Dot, *, observed: Dot) -> None:
        script = ScriptedHistory(ChangesAddUp)
        for increment in (first, second):
            script.history.counter_operations.append(
                CounterOperation(COUNTER, Op.INCREMENT, 1, increment, clock())
            )
            script.persist(increment.writer, {}, increment)
        script.history.counter_operations.append(CounterOperation(COUNTER, Op.DELETE, 0, B1, clock(observed)))
        script.persist(2, {COUNTER: kv(B1, 10, None)}, first, second, B1)
        script.settle(2)

    delete_both(A1, A2, observed=A2)
    with pytest.raises(Violation, match="shows None"):
        delete_both(A1, A2, observed=A1)
    with pytest.raises(Violation, match="shows None"):
        delete_both(C1, A2, observed=A2)


def test_value_whose_delete_was_collected_may_become_a_tombstone() -> None:
    def recreate_tombstone(checker: type[Checker], *, was_collected: bool) -> None:
        script = ScriptedHistory(checker)
        value, tombstone = kv(A1, 10, b"a"), kv(A2, 20, None)
        script.write(1, KV, b"a", value)
        script.write(1, KV, None, tombstone)
        if was_collected:
            script.oracle.gc_log.add_register(KV, tombstone, clock(A1, A2))
        script.persist(2, {KV: kv(A1, 10, None)}, A1, A2)

    for checker, message in ((Convergence, "no client wrote"), (DurableBeforeSeen, "names")):
        recreate_tombstone(checker, was_collected=True)
        with pytest.raises(Violation, match=message):
            recreate_tombstone(checker, was_collected=False)


def test_retry_needs_only_its_row_while_the_node_clock_is_rebuilt() -> None:
    def acknowledge_and_restart(checker: type[Checker], *, is_retry: bool, is_rebuilding: bool) -> None:
        script = ScriptedHistory(checker)
        tombstone = kv(A1, 10, None)
        script.persist(1, {KV: tombstone}, A1)
        script.oracle.reset_node_clock("n1")
        script.oracle.disks["n1"].is_rebuilding_clock = is_rebuilding
        script.ack(script.invoke(1, KV, None, before=tombstone if is_retry else kv(B1, 5, b"b")), A1, 10)
        script.restart(1)

    for checker in (DurableBeforeSeen, AckedWritesSurvive):
        acknowledge_and_restart(checker, is_retry=True, is_rebuilding=True)
        with pytest.raises(Violation, match="does not cover"):
            acknowledge_and_restart(checker, is_retry=False, is_rebuilding=True)
        with pytest.raises(Violation, match="does not cover"):
            acknowledge_and_restart(checker, is_retry=True, is_rebuilding=False)


def test_the_higher_writer_wins_between_resets_with_one_timestamp() -> None:
    def settle_without_value(*, put: Dot, delete: Dot) -> None:
        script = ScriptedHistory(ChangesAddUp)
        for op, written in ((Op.PUT, put), (Op.DELETE, delete)):
            script.history.counter_operations.append(CounterOperation(COUNTER, op, 5, written, clock()))
            script.persist(written.writer, {}, written)
            script.oracle.non_register_stamps[written] = 10
        script.settle(1)

    settle_without_value(put=A1, delete=B1)
    with pytest.raises(Violation):
        settle_without_value(put=B1, delete=A1)


@pytest.mark.parametrize("is_written_afterward", [True, False])
def test_only_a_write_made_after_the_collection_may_have_an_older_timestamp(
    is_written_afterward: bool,
) -> None:
    """With a clock that is years behind, a new write is dated before a tombstone that no longer exists."""
    script = ScriptedHistory(NoResurrection)
    script.oracle.gc_log.protects_all_nodes = True
    slow = kv(B1, 5, b"b")
    if not is_written_afterward:
        script.write(2, KV, b"b", slow)
    script.write(1, KV, None, kv(A1, 20, None))
    script.oracle.gc_log.add_register(KV, kv(A1, 20, None), clock(A1))
    with nullcontext() if is_written_afterward else pytest.raises(Violation, match="again"):
        script.persist(1, {KV: slow}, A1, B1)
