"""Lists and runs the experiments of ``simulation members``, ``datatypes``, ``bootstrap`` and ``progress``.

The dictionary keys are the names given on the command line.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from tests.simulation.datatypes import (
    late_updates,
    partition_cases,
    ranges,
    reference_model,
    stale_rejoin,
)
from tests.simulation.expiry import partitions
from tests.simulation.scenarios import (
    absences,
    acks,
    bootstrap,
    bootstrap_faults,
    convergence_checks,
    counter_resets,
    deletes,
    faults,
    history,
    horizon_races,
    joins,
    journal,
    majority_writes,
    missed_horizons,
    operator_histories,
    progress,
    reads,
    recovery,
    rejoins,
    replication,
    sessions,
)
from tests.simulation.spread import ring_faults, single_faults
from tests.simulation.swim import bounds, experiments
from tests.simulation.swim.experiments import Metrics
from tests.simulation.world.checker import Violation

Experiment = Callable[..., Metrics | None]
"""Takes a seed and optional sizes. Returns its metrics, if it has any, or raises ``Violation``."""

MEMBER_EXPERIMENTS: dict[str, Experiment] = {
    experiment.__name__: experiment
    for experiment in (
        experiments.loss,
        experiments.crash,
        experiments.freeze,
        experiments.partition,
        experiments.hearsay,
        experiments.rejoin,
        experiments.join,
        experiments.zones,
        bounds.flap,
        bounds.one_way,
        bounds.churn,
        bounds.traffic,
        bounds.busy,
        bounds.mass_join,
    )
}
DATATYPE_EXPERIMENTS: dict[str, Experiment] = {
    "one_server": reference_model.run,
    "two_sides": partition_cases.run,
    "late_news": late_updates.run,
    "comebacks": stale_rejoin.run,
    "expiry": partitions.run,
    "ranges": ranges.run,
    "resets": counter_resets.run,
    "history_gap": partial(history.run, history.gap),
    "history_repeats": partial(history.run, history.repeats),
    "history_conflict": partial(history.run, history.conflict),
    "history_purge": partial(history.run, history.purge),
    "history_late_record": partial(history.run, history.late_record),
    "collected_counter_is_trimmed": history.collected_counter_is_trimmed,
    "rejected_fetch": replication.rejected_fetch,
    "refused_commit": replication.refused_commit,
    "delta_transfer": replication.delta_transfer,
    "unreliable_journal": journal.unreliable_journal,
    "journal_across_gc": journal.journal_across_gc,
    "quick_overwrite": replication.quick_overwrite,
    "two_tombstones": replication.two_tombstones,
    "write_during_exchange": replication.write_during_exchange,
    "rewritten_rumor": replication.rewritten_rumor,
    "roaming_session": replication.roaming_session,
    "collected_delete": replication.collected_delete,
    "missed_write": reads.missed_write,
    "overlapping_reads": reads.overlapping_reads,
    "cut_clock": reads.cut_clock,
    "incomplete_exchange": reads.incomplete_exchange,
    "rebuilt_clock": reads.rebuilt_clock,
    "unrelated_backlog": reads.unrelated_backlog,
    "dependent_writes": reads.dependent_writes,
    "retried_increment": reads.retried_increment,
    "dropped_row": reads.dropped_row,
    "outdated_horizon": reads.outdated_horizon,
    "check_awaits_restored_node": convergence_checks.check_awaits_restored_node,
    "check_awaits_joining_node": convergence_checks.check_awaits_joining_node,
    "check_awaits_repaired_node": convergence_checks.check_awaits_repaired_node,
    "check_awaits_forgotten_node": convergence_checks.check_awaits_forgotten_node,
    "check_awaits_silent_member": convergence_checks.check_awaits_silent_member,
    "healing_session": sessions.healing_session,
    "majority_writes": majority_writes.run,
    "delete_overtakes_put": majority_writes.delete_overtakes_put,
    "mixed_commit": acks.mixed_commit,
    "isolated_writer": faults.isolated_writer,
    "cloned_node": faults.cloned_node,
    "restored_writer": faults.restored_writer,
    "leaving_pair": faults.leaving_pair,
    "fast_clock": faults.fast_clock,
    "outvoted_clock": faults.outvoted_clock,
    "future_write": faults.future_write,
    "crossing_writes": faults.crossing_writes,
    "stopped_majority": faults.stopped_majority,
    "rejecting_disk": faults.rejecting_disk,
    "blocked_branches": faults.blocked_branches,
    "broken_zone_link": faults.broken_zone_link,
    "spoke_leads_gc": faults.spoke_leads_gc,
    "idle_expiry": deletes.idle_expiry,
    "gc_round_awaits_writes": deletes.gc_round_awaits_writes,
    "roaming_watchers": deletes.roaming_watchers,
    "stale_backup": deletes.stale_backup,
    "collected_counter": deletes.collected_counter,
    "delete_survives_failed_removal": rejoins.delete_survives_failed_removal,
    "delete_survives_rejected_push": rejoins.delete_survives_rejected_push,
    "delete_survives_withheld_push": rejoins.delete_survives_withheld_push,
    "missed_horizons": missed_horizons.run,
    **{race.__name__: race for race in horizon_races.RACES},
    "operator_histories": operator_histories.run,
    **{scenario.__name__: scenario for scenario in recovery.SCENARIOS},
    "only_overdue_garbage_goes": absences.only_overdue_garbage_goes,
    "left_out_member_keeps_its_writes": absences.left_out_member_keeps_its_writes,
    "horizon_precedes_late_writes": absences.horizon_precedes_late_writes,
    "flapping_member_revives_nothing": absences.flapping_member_revives_nothing,
    "minority_collects_nothing": absences.minority_collects_nothing,
    "short_partition_starts_no_round": absences.short_partition_starts_no_round,
    "late_tombstone_is_collected": absences.late_tombstone_is_collected,
    "brief_returns_do_not_block_gc": absences.brief_returns_do_not_block_gc,
    "failure_does_not_stall_round": absences.failure_does_not_stall_round,
    "newcomer_is_no_source": bootstrap.newcomer_is_no_source,
    "older_newcomer_is_no_source": bootstrap.older_newcomer_is_no_source,
    "early_sync_is_repeated": bootstrap.early_sync_is_repeated,
    "newcomer_follows_its_cluster": bootstrap.newcomer_follows_its_cluster,
    "new_zone_copies_from_older_horizon": bootstrap.new_zone_copies_from_older_horizon,
    "newcomers_agree_on_no_horizon": bootstrap.newcomers_agree_on_no_horizon,
    "partial_copies_are_all_merged": bootstrap.partial_copies_are_all_merged,
    "copy_waits_for_silent_seed": bootstrap.copy_waits_for_silent_seed,
    "two_seed_clusters": joins.two_seed_clusters,
    "foreign_seed": joins.foreign_seed,
    "leftover_keys": joins.leftover_keys,
    "reused_address": joins.reused_address,
    "lost_introducer": joins.lost_introducer,
    "snapshot_transfer": joins.snapshot_transfer,
}
BOOTSTRAP_EXPERIMENTS: dict[str, Experiment] = {
    "lost_rows": partial(bootstrap_faults.run, bootstrap_faults.lost_rows),
    "silent_seed": partial(bootstrap_faults.run, bootstrap_faults.silent_seed),
    "new_site": partial(bootstrap_faults.run, bootstrap_faults.new_site),
    "restart": partial(bootstrap_faults.run, bootstrap_faults.restart),
}
PROGRESS_EXPERIMENTS: dict[str, Experiment] = {
    **{name: partial(progress.run, name) for name in progress.ROUTES},
    **{
        fault.__name__: partial(single_faults.run, fault, shapes=shapes)
        for fault, shapes in single_faults.FAULTS.items()
    },
    **ring_faults.EXPERIMENTS,
}
_ALL_EXPERIMENTS = MEMBER_EXPERIMENTS | DATATYPE_EXPERIMENTS | BOOTSTRAP_EXPERIMENTS | PROGRESS_EXPERIMENTS


@dataclass(frozen=True, slots=True)
class ExperimentOutcome:
    """The result of one seed. ``violation`` is None if all invariants held."""

    seed: int
    metrics: Metrics
    violation: Violation | None


def run_experiment(name: str, seed: int, **sizes: int) -> ExperimentOutcome:
    """Run one seed of an experiment. ``sizes`` overrides its parameters, such as ``nodes``."""
    try:
        return ExperimentOutcome(seed, _ALL_EXPERIMENTS[name](seed, **sizes) or {}, None)
    except Violation as violation:
        return ExperimentOutcome(seed, {}, violation)
    except AssertionError as error:
        return ExperimentOutcome(seed, {}, Violation("Invariants", str(error)))
