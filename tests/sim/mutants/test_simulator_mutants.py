"""Mutants of the simulator's own checkers, clients and operator, and the test that catches each.

These bugs make a rare seed fail although the nodes are correct.
The bugs of nodes are in ``tests/simulation/mutants/``.
"""

import subprocess
import sys
from functools import partial

import pytest

from tests.simulation.mutants.runner import mutated_package
from tests.simulation.world.mutant import TESTS, Mutant

SimulatorMutant = partial(Mutant, package=TESTS)
CAUGHT_BY: dict[Mutant, tuple[str, str]] = {
    SimulatorMutant(
        "restored-directory-is-no-source",
        "simulation/checkers/bootstrap.py",
        "if keys:  # an empty disk is not a source",
        "if False:",
        "WholeBeforeServing",
    ): ("checkers.test_exemptions", "test_restored_directory_is_a_bootstrap_source"),
    SimulatorMutant(
        "tie-between-resets-goes-to-the-first",
        "simulation/checkers/counter_semantics.py",
        "(self._timestamp(reset), reset.dot.writer)",
        "self._timestamp(reset)",
        "ChangesAddUp",
    ): ("checkers.test_exemptions", "test_the_higher_writer_wins_between_resets_with_one_timestamp"),
    SimulatorMutant(
        "source-with-only-counters-counts-as-empty",
        "simulation/world/oracle/disk_view.py",
        "return {*self.rows, *self.non_registers}",
        "return set(self.rows)",
        "WholeBeforeServing",
    ): ("checkers.test_exemptions", "test_node_with_only_counters_is_a_bootstrap_source"),
    SimulatorMutant(
        "node-between-clusters-is-no-source",
        "simulation/checkers/bootstrap.py",
        "self._oracle.foreign.must_stay_apart(peer)",
        "peer in self._oracle.foreign.nodes",
        "WholeBeforeServing",
    ): (
        "checkers.test_exemptions",
        "test_node_between_two_clusters_is_a_bootstrap_source_in_the_one_it_joined",
    ),
    SimulatorMutant(
        "value-must-not-expire-before-its-commit",
        "simulation/checkers/convergence.py",
        " or self._may_have_expired_early(operation)",
        "",
        "Convergence",
    ): ("checkers.test_exemptions", "test_value_may_expire_before_a_frozen_node_commits_it"),
    SimulatorMutant(
        "only-increments-in-the-node-clock-count-as-observed",
        "simulation/checkers/counter_semantics.py",
        "return any(reset.seen.covers(dot) for dot in later_dots)",
        "return False",
        "ChangesAddUp",
    ): (
        "checkers.test_exemptions",
        "test_delete_that_observed_an_increment_cancels_the_earlier_ones_of_its_writer",
    ),
    SimulatorMutant(
        "recreated-tombstone-needs-a-client",
        "simulation/checkers/convergence.py",
        "if self._oracle.is_recreated_tombstone(write):",
        "if False:",
        "Convergence",
    ): ("checkers.test_exemptions", "test_value_whose_delete_was_collected_may_become_a_tombstone"),
    SimulatorMutant(
        "recreated-tombstone-counts-as-a-reused-dot",
        "simulation/checkers/durability.py",
        " or self._oracle.is_recreated_tombstone(write)",
        "",
        "DurableBeforeSeen",
    ): ("checkers.test_exemptions", "test_value_whose_delete_was_collected_may_become_a_tombstone"),
    SimulatorMutant(
        "partly-rebuilt-clock-must-cover-a-retry",
        "simulation/checkers/durability.py",
        "disk.clock.covers(operation.dot) and not _awaits_rebuild(operation, disk)",
        "disk.clock.covers(operation.dot)",
        "DurableBeforeSeen",
    ): ("checkers.test_exemptions", "test_retry_needs_only_its_row_while_the_node_clock_is_rebuilt"),
    SimulatorMutant(
        "partly-rebuilt-clock-must-cover-a-retry-at-a-restart",
        "simulation/checkers/durability.py",
        "not clock.covers(operation.dot) and not _awaits_rebuild(operation, disk)",
        "not clock.covers(operation.dot)",
        "AckedWritesSurvive",
    ): ("checkers.test_exemptions", "test_retry_needs_only_its_row_while_the_node_clock_is_rebuilt"),
    SimulatorMutant(
        "watcher-judged-before-its-next-poll",
        "simulation/clients/watch_clients.py",
        " and not w.must_read",
        "",
        "the watcher lacks the last write",
    ): ("test_watch_clients", "test_watcher_is_caught_up_only_after_it_has_read_the_last_write"),
    SimulatorMutant(
        "operator-ignores-splits-during-the-workload",
        "simulation/run.py",
        "        self.operator.join_clusters_split_by_wipes()\n",
        "",
        "the clusters stay apart",
    ): ("faults.test_split_clusters", "test_cluster_founded_by_wiped_seeds_is_joined_when_the_workload_ends"),
    SimulatorMutant(
        "operator-joins-only-wiped-nodes",
        "simulation/faults/operator.py",
        "_cluster_id(node) in wiped_ids or _cluster_id(peer) in wiped_ids",
        "node.name in self._wiped_names or peer.name in self._wiped_names",
        "the new node stays apart",
    ): ("faults.test_split_clusters", "test_node_that_followed_wiped_seeds_is_joined_while_they_are_cut_off"),
    SimulatorMutant(
        "session-goes-on-in-another-cluster",
        "simulation/clients/session_clients.py",
        "if horizon.id <= gc_horizon.id or clock.includes(gc_horizon.seen):",
        "if True:",
        "the session went on",
    ): (
        "test_false_alarms",
        "test_session_ends_only_at_a_later_horizon_of_another_cluster_that_lacks_its_writes",
    ),
    SimulatorMutant(
        "history-judged-before-its-last-cleanup",
        "simulation/run.py",
        "self._wait_for_cleanup()  # collecting",
        "# collecting",
        "no cleanup",
    ): ("test_false_alarms", "test_final_check_waits_for_the_history_cleanup_after_the_last_collection"),
    SimulatorMutant(
        "late-timeout-closes-the-new-connection",
        "simulation/world/connections.py",
        "self._failing[link] = False",
        "pass",
        "not one reconnection",
    ): ("world.test_connections", "test_a_late_timeout_spares_the_connection_that_replaced_the_failed_one"),
}
"""Here, a mutant's ``invariant`` is the checker that fails, or the message of the assertion that does."""

each_mutant = pytest.mark.parametrize("mutant", CAUGHT_BY, ids=lambda mutant: mutant.name)


@each_mutant
def test_mutant_applies_exactly_once_and_its_test_exists(mutant: Mutant) -> None:
    module, test = CAUGHT_BY[mutant]
    assert mutant.source()
    assert f"def {test}(" in (TESTS / "sim" / f"{module.replace('.', '/')}.py").read_text()


@pytest.mark.slow
@each_mutant
def test_mutant_fails_its_test(mutant: Mutant) -> None:
    module, test = CAUGHT_BY[mutant]
    command = [sys.executable, "-c", f"from tests.sim.{module} import {test}; {test}()"]
    with mutated_package(mutant) as (directory, environment):
        process = subprocess.run(command, env=environment, cwd=directory, capture_output=True, text=True)
    assert process.returncode != 0, "the mutant survived"
    error, _, message = process.stderr.splitlines()[-1].partition(": ")
    assert error.endswith(("Violation", "AssertionError")), process.stderr
    assert message.startswith(mutant.invariant), process.stderr
