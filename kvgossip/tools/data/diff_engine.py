"""Implements ``kvgossip diff`` as a merge join over two sources that are sorted by key.

Identical entries have the same ETag on both nodes, so their values are never read. Every other key is read
again after a delay, with its values. The delay lets in-flight writes replicate, and comparing values lets
separate clusters with the same data count as equal. A key that still differs is reported if neither side has
changed since the previous read, and is otherwise read again. At the last recheck, one unchanged side is
enough to report the key, since the writes on the other side are evidently not reaching it.

Memory holds one page per source, plus the keys that await a recheck.
"""

import os
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from hashlib import sha256
from itertools import product
from typing import IO, NamedTuple, Protocol

from kvgossip.client import listings
from kvgossip.formats.parsed import ReadOptions
from kvgossip.formats.text import pluralize
from kvgossip.model.crdt.value import Value
from kvgossip.model.holder_claim import is_claim_row
from kvgossip.model.ids import COLLECTIONS, Key, Kind, kind_of, make_key, name_of
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.output import Listing, print_note
from kvgossip.tools.data.export_format import check_lines, read_values
from kvgossip.tools.data.import_convert import as_sorted_export
from kvgossip.tools.data.key_writer import collection_expiry_ms, merge_join, with_effective_expiry
from kvgossip.tools.files.input_file import open_input, seekable
from kvgossip.tools.remote.batches import display_name, key_fields
from kvgossip.tools.remote.client import Client, raw
from kvgossip.tools.remote.current_values import CurrentValues, as_served, read_current_values, read_range
from kvgossip.tools.remote.databases import stored_prefixes
from kvgossip.tools.remote.expiry import node_time_ms
from kvgossip.tools.remote.nodes import Nodes

PENDING_MAX = 10_000
RECHECK_DELAY_S = 1.0
"""The delay before a recheck. Updates usually reach all nodes in a fraction of this time."""
RECHECKS_MAX = 5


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
    # A node with ordinary keys under the reserved prefix has no range for binary names.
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


# -- the sources


type Content = frozenset[Value]
"""The values of a key, each with a digest in place of its body."""


class KeySnapshot(NamedTuple):
    version: str | None
    """The ETag, or None if the key has no value. An export has no ETags, and uses the empty string."""
    content: Content | None
    """None if the values were not read."""
    collection_expires_ms: int = 0
    """For an element, when its collection expires, or 0 for never."""
    has_separate_ttls: bool = True
    """False for an export without any TTL of a collection, which may have only effective expiry times."""

    def matches(self, other: KeySnapshot) -> bool:
        """Compare the values if both sides have read them, and otherwise the ETags."""
        if self.content is None or other.content is None:
            return self.version == other.version
        if self.has_separate_ttls and other.has_separate_ttls:
            return self.content == other.content and self.collection_expires_ms == other.collection_expires_ms
        # One side may be an old export, so compare only the earlier of each element's two expiry times.
        effective = with_effective_expiry(self.content, self.collection_expires_ms)
        return effective == with_effective_expiry(other.content, other.collection_expires_ms)


ABSENT = KeySnapshot(None, frozenset())


class DiffSource(Protocol):
    def read(self) -> Iterator[tuple[Key, KeySnapshot]]:
        """Yield all keys in order."""

    def reread(self, keys: Sequence[Key], previous: Sequence[KeySnapshot]) -> Iterable[KeySnapshot]:
        """Read ``keys`` again, including their values. ``previous`` has their earlier snapshots.

        An export cannot change, so it returns ``previous`` without the values that have expired.
        """


class NodeSource:
    """A running node. Unless ``reads_values`` is set, the first pass reads only the ETags of registers.

    Elements are always read with their values. A comparison with an export needs ``reads_values``, because an
    export has no ETags.
    """

    def __init__(
        self, nodes: Nodes, prefixes: Sequence[str], kinds: Sequence[Kind], *, reads_values: bool
    ) -> None:
        self._nodes = nodes
        self._prefixes = prefixes
        self._kinds = kinds
        self._reads_values = reads_values

    def read(self) -> Iterator[tuple[Key, KeySnapshot]]:
        for kind, prefix in product(self._kinds, self._prefixes):
            if self._reads_values or kind in COLLECTIONS:
                for key, current in read_range(self._nodes, kind, prefix):
                    if not is_claim_row(key, current.values):
                        yield key, _snapshot_of(current)
            else:
                for item in Client(self._nodes).iterate(listings.items(kind.name.lower(), raw(prefix))):
                    yield make_key(kind, item["key"].encode()), KeySnapshot(item["etag"], None)

    def reread(self, keys: Sequence[Key], previous: Sequence[KeySnapshot]) -> Iterable[KeySnapshot]:
        return map(_snapshot_of, read_current_values(self._nodes, keys))


class ExportSource:
    """An export file. Its values expire according to the clock of ``node``."""

    def __init__(
        self, file: IO[bytes], name: str, prefixes: Sequence[str], kinds: Sequence[Kind], node: Client
    ) -> None:
        self._file = file
        self._name = name
        self._prefixes = tuple(map(os.fsencode, prefixes))
        self._kinds = kinds
        self._node = node

    def read(self) -> Iterator[tuple[Key, KeySnapshot]]:
        # The file is read twice: to validate it and collect the TTLs of sets and maps, then for the values.
        ttls = check_lines(self._file, self._name).collection_ttls
        previous_key = Key(b"")
        for key, values in read_values(self._file, self._name, node_time_ms(self._node), ttls):
            if key <= previous_key:
                raise CommandError(
                    f"{self._name} is not sorted by key, as an export would be: compare it with kvgossip"
                    " import --dry-run"
                )
            previous_key = key
            if is_claim_row(key, values):  # exports up to release 0.12.0 include claims
                continue
            if values and kind_of(key) in self._kinds and name_of(key).startswith(self._prefixes):
                expires_ms = collection_expiry_ms(ttls, key)
                yield key, KeySnapshot("", _digested(values), expires_ms, has_separate_ttls=bool(ttls))

    def reread(self, keys: Sequence[Key], previous: Sequence[KeySnapshot]) -> Iterable[KeySnapshot]:
        now_ms = node_time_ms(self._node)
        for snapshot in previous:
            live = frozenset(value for value in snapshot.content or () if not value.is_expired(now_ms))
            is_gone = not live or 0 < snapshot.collection_expires_ms <= now_ms
            yield KeySnapshot(snapshot.version, frozenset()) if is_gone else snapshot._replace(content=live)


def _snapshot_of(current: CurrentValues) -> KeySnapshot:
    return KeySnapshot(current.etag, _digested(current.values), current.collection_expires_ms)


def _digested(values: Iterable[Value]) -> Content:
    return frozenset(as_served(value)._replace(body=sha256(value.body).digest()) for value in values)


# -- the comparison


class SnapshotPair(NamedTuple):
    key: Key
    a: KeySnapshot
    b: KeySnapshot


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
        return map(
            SnapshotPair,
            keys,
            self._a.reread(keys, previous_a),
            self._b.reread(keys, previous_b),
            strict=False,
        )
