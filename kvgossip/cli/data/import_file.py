"""The work of ``kvgossip import``: write the values of a file that a node has not already.

The whole file is checked before the first write. An import that was interrupted can be repeated: it goes on
with what is missing. In ``kv`` the value of the file replaces another one.

An ``mv`` key may have values on the node that the file lacks. Only the user knows whether they should stay.
Without an answer such a key is left as it is. Where both answers come to the same, none is needed.
"""

import sys
from collections.abc import Sequence
from dataclasses import dataclass, field

from kvgossip.cli.client.batches import shown_name
from kvgossip.cli.client.client import Client
from kvgossip.cli.client.current_values import Present, read_present
from kvgossip.cli.client.expiry import wall_ms
from kvgossip.cli.data.export_format import check_lines, read_values
from kvgossip.cli.data.formats.kubernetes import ConflictOptions
from kvgossip.cli.data.import_convert import translated
from kvgossip.cli.data.key_writer import Counts, KeyChange, Values, Wanted, add, carry_out, in_parts, replace
from kvgossip.cli.files.input_file import opened, seekable
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.cli.terminal.humanize import counted
from kvgossip.cli.terminal.output import Listing, note, tell_who_types
from kvgossip.model.ids import Key, Kind, kind_of


def import_file(
    name: str,
    nodes: Nodes,
    *,
    prefix: str,
    siblings: str | None,
    conflicts: ConflictOptions,
    preview: Listing | None,
) -> ExitCode:
    """Write the keys of a file, or only list in ``preview`` what would change.

    ``prefix`` is put before each key. ``siblings`` is what becomes of ``mv`` values that only the node has:
    ``keep`` or ``replace``.
    """
    is_dry = preview is not None
    shown = "stdin" if name == "-" else name
    if name == "-":
        tell_who_types("the data to import")
    with opened(name) as given, seekable(given) as whole, translated(whole, shown, prefix, conflicts) as file:
        work = _Import(nodes, siblings, preview, is_in_order=check_lines(file, shown))
        now_ms = wall_ms(Client(nodes))
        try:
            for part in in_parts(read_values(file, shown, now_ms)):
                work.take(part)
        except BaseException:
            if not is_dry:
                print(f"kvgossip: import not finished ({work}); run it again to continue", file=sys.stderr)
            raise
    if preview is not None:
        preview.close()
    print(work, file=sys.stderr if is_dry else sys.stdout)
    if work.open_count:
        hint = "--siblings keep adds the file's values to them, and --siblings replace overwrites them"
        print(f"kvgossip: some mv keys have other values on the node: {hint}", file=sys.stderr)
    if work.counts.failed:
        return ExitCode.FAILURE
    return ExitCode.CONFLICT if work.open_count else ExitCode.OK


@dataclass(slots=True)
class _Import:
    """What was done so far. As a text it is for people."""

    nodes: Nodes
    siblings: str | None
    preview: Listing | None
    is_in_order: bool
    """Whether no key of the file comes back after another one."""
    counts: Counts = field(default_factory=Counts)
    same_count: int = 0
    gone_count: int = 0
    """Keys whose values have expired, or that had none when they were read."""
    open_count: int = 0
    """Keys that wait for an answer."""
    begun: set[Key] = field(default_factory=set)
    """The ``mv`` keys that have values of the file: further ones must not replace those.

    Empty for a file in order, so that a long export takes no more memory than a short one.
    """

    def __str__(self) -> str:
        others = {
            "unchanged": self.same_count,
            "expired or without a value": self.gone_count,
            "skipped": self.open_count,
            "failed": self.counts.failed,
        }
        told = [f"{count:,} {what}" for what, count in others.items() if count]
        return "; ".join(
            [f"{'put' if self.preview is None else 'would put'} {counted(self.counts.put, 'key')}", *told]
        )

    def take(self, part: Sequence[Wanted]) -> None:
        """Write those keys of a part that differ. Raises ``CommandError`` if the node takes no writes."""
        wanted = [(key, values) for key, values in part if values]
        self.gone_count += len(part) - len(wanted)
        found = read_present(self.nodes, [key for key, _ in wanted])
        changes = [
            self._find_change(key, values, present)
            for (key, values), present in zip(wanted, found, strict=True)
        ]
        carry_out(self.nodes, [change for change in changes if change], self.counts, preview=self.preview)

    def _find_change(self, key: Key, values: Values, present: Present) -> KeyChange | None:
        """What is to be written; None if that is nothing."""
        is_mv = kind_of(key) is Kind.MV
        has_others = is_mv and not all(any(v.outlives(there) for v in values) for there in present.values)
        siblings = "keep" if key in self.begun else self.siblings
        if has_others and siblings is None:
            self.open_count += 1
            note(f"{shown_name(key)} has other values on the node")
            return None
        if is_mv and not self.is_in_order:
            self.begun.add(key)
        if set(present.values) == set(values):
            self.same_count += 1
            return None
        if not is_mv or not present.values or (has_others and siblings == "replace"):
            return replace(key, values, present)
        missing = [v for v in values if not any(there.outlives(v) for there in present.values)]
        if not missing:
            self.same_count += 1
            return None
        return add(key, missing)
