"""The scripted scenarios pass, and each has mutants, which ``make test-mutants`` requires it to catch."""

import pytest

from tests.simulation.experiment_runner import run_experiment
from tests.simulation.mutants import MUTANTS
from tests.simulation.scenarios.horizon_races import RACES
from tests.simulation.scenarios.recovery import SCENARIOS as RECOVERIES

SCENARIOS = [
    "resets",
    "history_gap",
    "history_repeats",
    "history_conflict",
    "history_purge",
    "history_late_record",
    "collected_counter_is_trimmed",
    "rejected_fetch",
    "refused_commit",
    "delta_transfer",
    "unreliable_journal",
    "journal_across_gc",
    "quick_overwrite",
    "two_tombstones",
    "write_during_exchange",
    "rewritten_rumor",
    "roaming_session",
    "collected_delete",
    "missed_write",
    "overlapping_reads",
    "cut_clock",
    "incomplete_exchange",
    "rebuilt_clock",
    "dropped_row",
    "outdated_horizon",
    "check_awaits_restored_node",
    "check_awaits_joining_node",
    "check_awaits_repaired_node",
    "check_awaits_forgotten_node",
    "check_awaits_silent_member",
    "healing_session",
    "mixed_commit",
    "isolated_writer",
    "cloned_node",
    "restored_writer",
    "leaving_pair",
    "fast_clock",
    "outvoted_clock",
    "future_write",
    "crossing_writes",
    "rejecting_disk",
    "stopped_majority",
    "blocked_branches",
    "broken_zone_link",
    "spoke_leads_gc",
    "idle_expiry",
    "gc_round_awaits_writes",
    "roaming_watchers",
    "stale_backup",
    "collected_counter",
    "delete_survives_failed_removal",
    "delete_survives_rejected_push",
    "delete_survives_withheld_push",
    "missed_horizons",
    *(race.__name__ for race in RACES),
    *(scenario.__name__ for scenario in RECOVERIES),
    "only_overdue_garbage_goes",
    "left_out_member_keeps_its_writes",
    "horizon_precedes_late_writes",
    "flapping_member_revives_nothing",
    "minority_collects_nothing",
    "short_partition_starts_no_round",
    "late_tombstone_is_collected",
    "brief_returns_do_not_block_gc",
    "failure_does_not_stall_round",
    "newcomer_is_no_source",
    "older_newcomer_is_no_source",
    "early_sync_is_repeated",
    "newcomer_follows_its_cluster",
    "new_zone_copies_from_older_horizon",
    "newcomers_agree_on_no_horizon",
    "partial_copies_are_all_merged",
    "copy_waits_for_silent_seed",
    "two_seed_clusters",
    "foreign_seed",
    "leftover_keys",
    "reused_address",
    "lost_introducer",
    "snapshot_transfer",
]

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("name", SCENARIOS)]


def test_scenario_passes(name: str) -> None:
    """A mutant proves something only if the unchanged code passes the seed that catches it."""
    for seed in sorted({0, *(mutant.first_seed for mutant in MUTANTS if mutant.experiment == name)}):
        assert run_experiment(name, seed).violation is None, seed


def test_scenario_has_a_mutant(name: str) -> None:
    assert any(mutant.experiment == name for mutant in MUTANTS)
