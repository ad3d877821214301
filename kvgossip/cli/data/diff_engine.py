"""Implements ``kvgossip diff`` as a merge join over two sources that are sorted by key.

Identical entries have the same ETag on both nodes, so their values are never read. Every other key is read
again after a delay, with its values. The delay lets in-flight writes replicate, and comparing values lets
separate clusters with the same data count as equal. A key that still differs is reported if neither side has
changed since the previous read, and is otherwise read again. At the last recheck, one unchanged side is
enough to report the key, since the writes on the other side are evidently not reaching it.

Memory holds one page per source, plus the keys that await a recheck.
"""

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import NamedTuple

from kvgossip.cli.client.batches import display_name, key_fields
from kvgossip.cli.client.client import Client
from kvgossip.cli.client.databases import stored_prefixes
from kvgossip.cli.data.diff_sources import ABSENT, DiffSource, ExportSource, KeySnapshot, NodeSource
from kvgossip.cli.data.formats.options import ReadOptions
from kvgossip.cli.data.import_convert import as_sorted_export
from kvgossip.cli.data.merge_join import merge_join
from kvgossip.cli.files.input_file import open_input, seekable
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.cli.terminal.humanize import pluralize
from kvgossip.cli.terminal.output import Listing, print_note
from kvgossip.model.ids import Key, Kind, kind_of

PENDING_MAX = 10_000
"""The maximum number of keys that await a recheck."""
RECHECK_DELAY_S = 1.0
"""The delay before a recheck. Updates usually reach all nodes in a fraction of this time."""
RECHECKS_MAX = 5


class SnapshotPair(NamedTuple):
    """The state of one key in both sources, as last read."""

    key: Key
    a: KeySnapshot
    b: KeySnapshot


def compare(
    a: Nodes | str,
    b: Nodes | str,
    *,
    prefix: str,
    kinds: Sequence[str],
    output: str | None,
    options: ReadOptions,
) -> ExitCode:
    """Print the keys that differ. Each side is a node or a file; at least one is a node."""
    selected_kinds = tuple(Kind[kind.upper()] for kind in kinds)
    has_file = isinstance(a, str) or isinstance(b, str)
    node = Client(b if isinstance(a, str) else a)
    # In a mixed cluster, compare only the ranges that both releases know.
    prefixes = min(
        (stored_prefixes(source, prefix) for source in (a, b) if isinstance(source, Nodes)), key=len
    )
    with ExitStack() as files:

        def open_source(source: Nodes | str) -> DiffSource:
            if isinstance(source, Nodes):
                return NodeSource(source, prefixes, selected_kinds, reads_values=has_file)
            file = files.enter_context(seekable(files.enter_context(open_input(source))))
            name = "stdin" if source == "-" else source
            export = files.enter_context(as_sorted_export(file, name, prefix, options))
            return ExportSource(export, name, prefixes, selected_kinds, node)

        comparison = _Comparison(
            open_source(a), open_source(b), 0.0 if has_file else RECHECK_DELAY_S, Listing(output)
        )
        comparison.run()
    print(
        f"{pluralize(comparison.differ_count, 'key differs', 'keys differ')},"
        f" {pluralize(comparison.same_count, 'is', 'are')} the same",
        file=sys.stderr,
    )
    if comparison.unstable_count:
        print_note(f"{pluralize(comparison.unstable_count, 'key')} kept changing and could not be compared")
    return ExitCode.CONFLICT if comparison.differ_count else ExitCode.OK


class _Comparison:
    def __init__(self, a: DiffSource, b: DiffSource, pause_s: float, listing: Listing) -> None:
        self._listing = listing
        self._a = a
        self._b = b
        self._pause_s = pause_s
        self.same_count = 0
        self.differ_count = 0
        self.unstable_count = 0
        """Keys that differed at every read, and changed on both sides before the last one."""

    def run(self) -> None:
        pending: list[SnapshotPair] = []
        for key, a, b in merge_join(self._a.read(), self._b.read(), absent=ABSENT):
            if a.matches(b):
                self.same_count += 1
                continue
            pending.append(SnapshotPair(key, a, b))
            if len(pending) == PENDING_MAX:
                self._resolve(pending)
                pending = []
        self._resolve(pending)
        self._listing.close()

    def _resolve(self, pending: list[SnapshotPair]) -> None:
        """Recheck keys until it is clear whether they differ, and print those that do in key order."""
        differing: list[SnapshotPair] = []
        for rechecks_left in reversed(range(RECHECKS_MAX)):
            if not pending:
                break
            time.sleep(self._pause_s)
            unstable = []
            for before, current in zip(pending, self._reread(pending), strict=True):
                is_unchanged = (before.a.version == current.a.version, before.b.version == current.b.version)
                if current.a.matches(current.b):
                    self.same_count += 1
                elif all(is_unchanged) or (any(is_unchanged) and not rechecks_left):
                    differing.append(current)
                else:
                    unstable.append(current)
            pending = unstable
        self.unstable_count += len(pending)
        self.differ_count += len(differing)
        for key, a, b in sorted(differing):
            difference = "only-B" if not a.content else "differs" if b.content else "only-A"
            line = f"{difference}\t{kind_of(key).name.lower()}\t{display_name(key)}"
            self._listing.add(line, {"difference": difference, **key_fields(key)})

    def _reread(self, pending: Sequence[SnapshotPair]) -> Iterator[SnapshotPair]:
        keys, previous_a, previous_b = zip(*pending, strict=True)
        return map(SnapshotPair, keys, self._a.reread(keys, previous_a), self._b.reread(keys, previous_b))
