"""Regression seeds for violations that no smaller test reproduces. Docstrings describe the bugs."""

import pytest

from kvgossip.sim.case import Case
from kvgossip.sim.run import run_case, run_seed

pytestmark = [pytest.mark.long, pytest.mark.seeds]


@pytest.mark.parametrize("seed", [206, 208])
def test_nodes_that_join_together_do_not_consider_each_other_complete(seed: int) -> None:
    """An empty node remembered a peer as complete from a time when there was no data."""
    assert run_seed(seed).violation is None


@pytest.mark.parametrize("seed", [53, 57])
def test_checkers_allow_a_restored_directory_and_a_value_that_expired_before_its_commit(seed: int) -> None:
    assert run_case(Case(seed, zones=0)).violation is None


def test_new_node_and_its_seeds_do_not_swap_cluster_identities() -> None:
    """One seed took the new node's identity, while the new node took that of the other seed."""
    assert run_seed(610).violation is None


def test_node_with_only_counters_and_collections_is_a_valid_bootstrap_source() -> None:
    """The checker considered it empty, and required a key of a node that had only just joined."""
    assert run_seed(1219).violation is None


def test_delete_that_observed_an_increment_also_observed_the_writers_earlier_ones() -> None:
    """They were included in the node's total, but not yet in its node clock."""
    assert run_seed(1767).violation is None


def test_nodes_partitioned_during_bootstrap_reject_the_clusters_sessions() -> None:
    """They agreed on their own GC horizon, whose higher number was mistaken for the cluster's."""
    assert run_case(Case(1024, windows=(21,), clients=(4,))).violation is None


def test_a_session_ends_at_a_cluster_that_was_founded_on_wiped_disks() -> None:
    """A session is valid in only one cluster, because GC horizons of two clusters are incomparable.

    The two wiped nodes also took each other's writes for a complete copy, although their seed was silent.
    """
    assert run_case(Case(634, windows=(10, 21, 23, 24))).violation is None


def test_checkers_allow_a_tombstone_recreated_after_gc() -> None:
    """A second cluster had kept the value, and brought it along when the two were merged."""
    assert run_seed(634).violation is None


def test_watchers_are_checked_only_after_reading_the_last_write() -> None:
    """A watcher had not polled since the last steady-state write, but counted as caught up."""
    assert run_seed(266).violation is None


def test_bootstrap_consults_every_node_that_brings_its_own_writes() -> None:
    """All nodes were bootstrapping, and one took itself for complete after comparing with just one other."""
    assert run_case(Case(588, windows=())).violation is None


def test_node_that_joined_one_of_two_clusters_is_a_valid_bootstrap_source() -> None:
    """The checker considered it foreign, although it was a member with a complete copy."""
    assert run_seed(1213).violation is None


def test_a_returning_node_stays_behind_if_the_removal_of_its_deleted_values_is_not_committed() -> None:
    """It adopted its peer's clock anyway, and then replicated the deleted values as live ones."""
    assert run_seed(1733).violation is None


def test_returning_node_stays_behind_until_its_peer_has_checked_all_its_entries() -> None:
    """A large entry changed during its transfer, so a deleted sibling in it was never checked."""
    assert run_seed(1734).violation is None


def test_operator_joins_clusters_that_reported_their_split_during_the_workload() -> None:
    """Both seeds were wiped and founded a new cluster, but the operator reacted only to later warnings."""
    assert run_case(Case(5358, has_history=True)).violation is None


def test_zone_of_new_nodes_bootstraps_from_a_node_with_an_older_gc_horizon() -> None:
    """That node declined their exchanges because of the horizon, and opened none because they were new."""
    assert run_seed(3370).violation is None
