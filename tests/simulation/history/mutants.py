"""Deliberate bugs in the version history, which runs with history enabled must detect."""

from functools import partial

from tests.simulation.world.mutant import Mutant

EXPERIMENT = "history"
_mutant = partial(Mutant, experiment=EXPERIMENT)

HISTORY_MUTANTS: tuple[Mutant, ...] = (
    _mutant(
        "delete-not-recorded",
        "replica/write_dispatch.py",
        "if history_prefixes and write.key.startswith(history_prefixes):",
        "if history_prefixes and write.value and write.key.startswith(history_prefixes):",
        "HistoryIsComplete",
    ),
    _mutant(
        "policies-not-loaded-at-a-start",
        "replica/history/policy_table.py",
        "rows = group_commit.scan(*POLICY_ROWS) if group_commit.formats.has_history else ()",
        "rows = ()",
        "HistoryIsComplete",
    ),
    _mutant(
        "retention-counts-from-the-write",
        "replica/history/recorder.py",
        "return overwritten_ms",
        "return timestamp_ms(version.id.timestamp)",
        "HistoryIsComplete",
    ),
    _mutant(
        "one-version-too-many-trimmed",
        "replica/history/retention.py",
        "VersionLimit(max(retention.versions_max, 1))",
        "VersionLimit(retention.versions_max - 1)",
        "HistoryIsComplete",
    ),
    _mutant(
        "different-value-recorded-as-a-repeat",
        "replica/history/recorder.py",
        " or not is_renewal(old_value, parent.timestamp, new.value, new.id.timestamp)",
        "",
        "HistoryIsComplete",
    ),
    _mutant(
        "repeats-use-up-the-version-limit",
        "model/history/policy.py",
        "if repeat_of is None:",
        "if True:",
        "HistoryIsComplete",
        experiment="history_repeats",
    ),
    _mutant(
        "repeats-are-never-trimmed",
        "model/history/policy.py",
        "return is_last_of_series or self.seen_count <= self.versions_max",
        "return True",
        "HistoryIsBounded",
        experiment="history_repeats",
    ),
    _mutant(
        "history-scan-is-not-repeated",
        "replica/history/retention.py",
        "self._next_scan_ms = now_ms + self._interval_ms",
        "self._next_scan_ms = 1 << 62",
        "HistoryIsBounded",
        experiment="collected_counter_is_trimmed",
    ),
    _mutant(
        "gap-in-the-ancestry-ignored",
        "model/history/conflicts.py",
        " and last_gap_end <= version.timestamp",
        "",
        "ConflictsAreExact",
        experiment="history_gap",
    ),
    _mutant(
        "write-after-a-collected-tombstone-has-no-parent",
        "replica/history/recorder.py",
        "collected.parents + _as_parents(",
        "_as_parents(",
        "ConflictsAreExact",
        first_seed=1,
    ),
    _mutant(
        "lost-delete-not-reported",
        "replica/history/reader.py",
        "return VersionState.REPLACED if loser.value is winner.value else VersionState.LOST",
        "return VersionState.REPLACED",
        "ConflictsAreExact",
        experiment="history_conflict",
    ),
    _mutant(
        "losing-write-never-expires",
        "model/history/entry_versions.py",
        "return register.dot != version.dot and (is_seen or (register.timestamp, register.dot) > version)",
        "return False",
        "HistoryIsBounded",
        experiment="history_conflict",
    ),
    _mutant(
        "purge-not-applied-on-the-disk",
        "replica/history/history_rows.py",
        "return TIMESTAMP_ZERO if marker is None else marker.timestamp",
        "return TIMESTAMP_ZERO",
        "PurgedValuesStayGone",
        experiment="history_purge",
    ),
    _mutant(
        "purge-not-applied-to-reads",
        "replica/history/reader.py",
        "if record.is_covered_by_purge(self._purged_before):",
        "if False:",
        "PurgedValuesStayGone",
        experiment="history_late_record",
    ),
)
