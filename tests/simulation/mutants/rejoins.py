"""Mutants of a node's return after tombstone GC. ``scenarios/rejoins.py`` has their experiments."""

from tests.simulation.world.mutant import Mutant

REJOIN_MUTANTS = (
    # An exchange goes on although the removal of the stale rows was not committed.
    Mutant(
        "exchange-outlives-lost-removals",
        "replica/commit_handler.py",
        "            self._abort_exchange_if_removals_lost(pending)\n",
        "",
        "HorizonsCoverDeletes",
        "delete_survives_failed_removal",
    ),
    # A node that is behind adopts the clock of a peer that has not checked all its entries.
    Mutant(
        "clock-adopted-with-unchecked-entries",
        "replica/repair/clock_swap.py",
        "if self._is_behind:",
        "if False:",
        "HorizonsCoverDeletes",
        "delete_survives_rejected_push",
    ),
    # An entry that the peer has rejected counts as checked.
    Mutant(
        "rejected-push-counts-as-checked",
        "replica/repair/repair_phase.py",
        "if response.rejected_count:",
        "if False:",
        "HorizonsCoverDeletes",
        "delete_survives_rejected_push",
    ),
    # An entry that was withheld from a full disk counts as checked.
    Mutant(
        "withheld-push-counts-as-checked",
        "replica/repair/repair_phase.py",
        "if self._full_disk_filter.has_withheld:",
        "if False:",
        "HorizonsCoverDeletes",
        "delete_survives_withheld_push",
    ),
)
