"""The sources that ``kvgossip diff`` compares: a node or an export. Both yield keys in order."""

import os
from collections.abc import Iterable, Iterator, Sequence
from hashlib import sha256
from itertools import product
from typing import NamedTuple, Protocol

from kvgossip.cli.client.client import Client, raw
from kvgossip.cli.client.current_values import CurrentValues, read_current_values, read_range
from kvgossip.cli.client.expiry import node_time_ms
from kvgossip.cli.data.collection_ttls import collection_expiry_ms, with_effective_expiry
from kvgossip.cli.data.export_format import check_lines, read_values
from kvgossip.cli.data.import_convert import SortedExport
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.client import listings
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import COLLECTIONS, Key, Kind, kind_of, make_key, name_of

Content = frozenset[Value]
"""The values of a key, each with a digest in place of its body."""


class KeySnapshot(NamedTuple):
    """The state of a key in one source at the time it was read."""

    version: str | None
    """The ETag, or None if the key has no value. An export has no ETags, and uses the empty string."""
    content: Content | None
    """None if the values were not read."""
    collection_expires_ms: int = 0
    """For an element (a set member or map field), when its whole set or map expires, or 0 for never."""
    has_separate_ttls: bool = True
    """False for an export in which no set or map has a TTL of its own.

    Such an export may be from release 0.4.0, which writes the TTL of a set or map on each element instead. A
    ``collection_expires_ms`` of 0 then does not prove that there was no TTL.
    """
    typed_content: Content | None = None
    """A second reading of a settings file, which counts as equal too.

    From ``{"port": 80}``, ``kvgossip import`` stores the text ``80`` (``content``), but ``kvgossip apply``
    stores a JSON number (``typed_content``). Either command may have written the node's value.
    """

    def matches(self, other: "KeySnapshot") -> bool:
        """Compare the values if both sides have read them, and otherwise the ETags."""
        if self.content is None or other.content is None:
            return self.version == other.version
        if self.typed_content == other.content or other.typed_content == self.content:
            return True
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

        ``cli/data/diff_engine.py`` rereads the keys that differed, to rule out writes that were still
        replicating. An export cannot change, so it returns ``previous`` without the values that have expired.
        """


class NodeSource:
    """A running node. Unless ``reads_values`` is set, the first pass reads only the ETags of registers.

    Registers are ``kv`` and ``mv`` keys. The elements of sets and maps are always read with their values. A
    comparison with an export needs ``reads_values``, because an export has no ETags.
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
                    yield key, _snapshot_of(current)
            else:
                for item in Client(self._nodes).iterate(listings.items(kind.name.lower(), raw(prefix))):
                    yield make_key(kind, item["key"].encode()), KeySnapshot(item["etag"], None)

    def reread(self, keys: Sequence[Key], previous: Sequence[KeySnapshot]) -> Iterable[KeySnapshot]:
        return map(_snapshot_of, read_current_values(self._nodes, keys))


class ExportSource:
    """An export file. Its values expire according to the clock of ``node``."""

    def __init__(
        self, export: SortedExport, name: str, prefixes: Sequence[str], kinds: Sequence[Kind], node: Client
    ) -> None:
        self._file = export.lines
        self._typed_values = export.typed_values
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
            if values and kind_of(key) in self._kinds and name_of(key).startswith(self._prefixes):
                typed_values = self._typed_values.get(key)
                snapshot = KeySnapshot(
                    "",
                    _digested(values),
                    collection_expiry_ms(ttls, key),
                    has_separate_ttls=bool(ttls),
                    typed_content=_digested(typed_values) if typed_values else None,
                )
                yield key, snapshot

    def reread(self, keys: Sequence[Key], previous: Sequence[KeySnapshot]) -> Iterable[KeySnapshot]:
        now_ms = node_time_ms(self._node)
        for snapshot in previous:
            live = frozenset(value for value in snapshot.content or () if not value.is_expired(now_ms))
            is_gone = not live or 0 < snapshot.collection_expires_ms <= now_ms
            yield KeySnapshot(snapshot.version, frozenset()) if is_gone else snapshot._replace(content=live)


def _snapshot_of(current: CurrentValues) -> KeySnapshot:
    return KeySnapshot(current.etag, _digested(current.values), current.collection_expires_ms)


def _digested(values: Iterable[Value]) -> Content:
    return frozenset(value._replace(body=sha256(value.body).digest()) for value in values)
