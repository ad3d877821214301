"""Implements ``kvgossip import`` for files: write the values that the node does not have yet.

The entire file is validated before the first write. An interrupted import can be repeated, and then writes
only what is missing. For a ``kv`` key, the file's value replaces the stored one.

An ``mv`` key may have siblings on the node that the file lacks. Only the user knows whether to keep them, so
such a key is skipped unless ``--siblings`` is given. The flag is not needed if both choices give the same
result.
"""

import sys
from collections.abc import Sequence
from dataclasses import dataclass, field

from kvgossip.formats.parsed import ReadOptions
from kvgossip.formats.text import pluralize
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.terminal.output import Listing, escape, print_note, prompt_for_stdin
from kvgossip.terminal.progress import reporting_progress
from kvgossip.tools.data.export_format import check_lines, read_values
from kvgossip.tools.data.import_convert import as_export_lines
from kvgossip.tools.data.key_writer import (
    CollectionTtls,
    KeyChange,
    KeyValues,
    Values,
    WriteCounts,
    append_touches,
    apply_changes,
    collection_expiry_ms,
    in_batches,
    plan_add_siblings,
    plan_import_ttl_removals,
    plan_replace,
    with_effective_expiry,
)
from kvgossip.tools.files.input_file import open_input, seekable
from kvgossip.tools.files.secret_files import check_not_secret
from kvgossip.tools.remote.batches import display_name
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.current_values import CurrentValues, as_served, read_current_values
from kvgossip.tools.remote.expiry import node_time_ms
from kvgossip.tools.remote.nodes import Nodes


def import_file(
    name: str,
    nodes: Nodes,
    *,
    prefix: str,
    siblings: str | None,
    options: ReadOptions,
    preview: Listing | None,
) -> ExitCode:
    """Write the keys of a file, or only list in ``preview`` what would change.

    ``prefix`` is prepended to each key. ``siblings`` says whether to ``keep`` or ``replace`` the ``mv``
    values that only the node has.
    """
    is_dry_run = preview is not None
    label = "stdin" if name == "-" else escape(name)
    if name == "-":
        prompt_for_stdin("the data to import")
    with (
        open_input(name) as source,
        seekable(source) as buffered,
        as_export_lines(buffered, label, prefix, options) as file,
    ):
        check_not_secret(name)  # the parser comes first, because it has better advice for a backup
        is_sorted, ttls = check_lines(file, label)
        importer = _Importer(nodes, siblings, preview, is_sorted, ttls)
        # The node's clock decides which of the file's values have expired, since the local one may differ.
        now_ms = node_time_ms(Client(nodes))
        with reporting_progress(lambda: f"import not finished ({importer}); run it again to continue"):
            for batch in in_batches(read_values(file, label, now_ms, ttls)):
                importer.import_batch(batch)
    if preview is not None:
        preview.close()
    print(importer, file=sys.stderr if is_dry_run else sys.stdout)
    if importer.lost_ttl_count:
        verb = "would remove" if is_dry_run else "removes"
        print_note(f"this {verb} the TTL of {pluralize(importer.lost_ttl_count, 'key')}, as {label} has none")
    if importer.conflict_count:
        hint = "--siblings keep adds the file's values to them, and --siblings replace overwrites them"
        print(f"kvgossip: some mv keys have other values on the node: {hint}", file=sys.stderr)
    if importer.counts.failed:
        return ExitCode.FAILURE
    return ExitCode.CONFLICT if importer.conflict_count else ExitCode.OK


@dataclass(slots=True)
class _Importer:
    """Imports batches of keys and counts the outcomes. ``str()`` gives a summary for the user."""

    nodes: Nodes
    siblings: str | None
    preview: Listing | None
    is_sorted: bool
    collection_ttls: CollectionTtls
    counts: WriteCounts = field(default_factory=WriteCounts)
    unchanged_count: int = 0
    valueless_count: int = 0
    """Keys whose values have expired, or that had none when they were read."""
    lost_ttl_count: int = 0
    """Keys that have a TTL on the node, and are replaced by a value without one."""
    conflict_count: int = 0
    """The ``mv`` keys that were skipped because they need ``--siblings``."""
    imported_mv_keys: set[Key] = field(default_factory=set)
    """The ``mv`` keys that already have values from this file, which later lines must not replace.

    It stays empty for a sorted file, so importing an export takes constant memory.
    """

    def __str__(self) -> str:
        others = {
            "unchanged": self.unchanged_count,
            "expired or without a value": self.valueless_count,
            "skipped": self.conflict_count,
            "failed": self.counts.failed,
        }
        details = [f"{count:,} {label}" for label, count in others.items() if count]
        return "; ".join(
            [
                f"{'put' if self.preview is None else 'would put'} {pluralize(self.counts.put, 'key')}",
                *details,
            ]
        )

    def import_batch(self, batch: Sequence[KeyValues]) -> None:
        """Write the keys that differ. Raises ``CommandError`` if the node rejects writes."""
        desired = [(key, values) for key, values in batch if values]
        self.valueless_count += len(batch) - len(desired)
        current_values = read_current_values(self.nodes, [key for key, _ in desired])
        changes = [
            self._find_change(key, values, current)
            for (key, values), current in zip(desired, current_values, strict=True)
        ]
        needed = [change for change in changes if change]
        append_touches(needed, self.collection_ttls)
        apply_changes(self.nodes, needed, self.counts, preview=self.preview)
        removals = plan_import_ttl_removals(self.nodes, desired, self.collection_ttls)
        if removals:
            counts = WriteCounts()
            apply_changes(self.nodes, removals, counts, preview=self.preview)
            self.counts.failed += counts.failed
            self.lost_ttl_count += len(removals) - counts.failed

    def _find_change(self, key: Key, values: Values, current: CurrentValues) -> KeyChange | None:
        """Return the writes that a key needs, or None if it needs none or is skipped."""
        if kind_of(key) is Kind.MV:
            return self._find_mv_change(key, values, current)
        return self._replace_values(key, values, current)

    def _find_mv_change(self, key: Key, values: Values, current: CurrentValues) -> KeyChange | None:
        only_on_node = _missing_from(values, candidates=current.values)
        policy = "keep" if key in self.imported_mv_keys else self.siblings
        if only_on_node and policy is None:
            self.conflict_count += 1
            print_note(f"{display_name(key)} has other values on the node")
            return None
        if not self.is_sorted:
            self.imported_mv_keys.add(key)
        if not current.values or (only_on_node and policy == "replace"):
            return self._replace_values(key, values, current)
        only_in_file = _missing_from(current.values, candidates=values)
        if not only_in_file:
            self.unchanged_count += 1
            return None
        return plan_add_siblings(key, only_in_file)

    def _replace_values(self, key: Key, values: Values, current: CurrentValues) -> KeyChange | None:
        """Plan to overwrite a key, unless it already has these values and TTLs."""
        # If the file has no TTL for the set or map, ``import_batch`` deals with the one on the node.
        collection_ms = collection_expiry_ms(self.collection_ttls, key) or current.collection_expires_ms
        if self._has_same_values(values, current) and collection_ms == current.collection_expires_ms:
            self.unchanged_count += 1
            return None
        had_ttl = any(stored.expires_ms for stored in current.values)
        will_have_ttl = collection_ms or any(value.expires_ms for value in values)
        if had_ttl and not will_have_ttl:
            self.lost_ttl_count += 1
        return plan_replace(key, values, current)

    def _has_same_values(self, values: Values, current: CurrentValues) -> bool:
        """Return True if the node already has exactly these values, including their expiry times.

        For what may be an export of release 0.4.0 or older, the effective expiry also counts as a match.
        """
        if set(values) == set(current.values):
            return True
        may_be_old_export = not self.collection_ttls
        effective = with_effective_expiry(current.values, current.collection_expires_ms)
        return may_be_old_export and set(values) == effective


def _missing_from(values: Sequence[Value], *, candidates: Sequence[Value]) -> list[Value]:
    """Return the candidates that ``values`` lacks, or has only with an earlier expiry time."""
    served = list(map(as_served, values))
    return [each for each in candidates if not any(value.subsumes(as_served(each)) for value in served)]
