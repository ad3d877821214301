"""The two sides of a comparison: a node, or an export. Both give their keys in order."""

import os
from collections.abc import Iterable, Iterator, Sequence
from hashlib import sha256
from typing import IO, NamedTuple, Protocol

from kvgossip.cli.client.client import Client, raw
from kvgossip.cli.client.current_values import Present, read_present, read_range
from kvgossip.cli.client.expiry import wall_ms
from kvgossip.cli.data.export_format import check_lines, read_values
from kvgossip.cli.data.import_convert import check_is_own
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.client import listings
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import COLLECTIONS, Key, Kind, kind_of, make_key, name_of

Content = frozenset[Value]
"""The values of a key, each with a digest in place of its body."""


class Look(NamedTuple):
    """What one look at one side found for a key."""

    version: str | None
    """None if there is no value. That of an export never changes."""
    content: Content | None
    """None if the values were not read."""


NOTHING = Look(None, frozenset())


class Side(Protocol):
    def read(self) -> Iterator[tuple[Key, Look]]:
        """All keys in order."""

    def look(self, keys: Sequence[Key], seen: Sequence[Look]) -> Iterable[Look]:
        """Look at keys again, with their values. ``seen`` is what was found before."""


class NodeSide:
    """A node. Without ``has_values``, ETags say whether two nodes hold the same."""

    def __init__(self, nodes: Nodes, prefix: str, kinds: Sequence[Kind], *, has_values: bool) -> None:
        self._nodes = nodes
        self._prefix = prefix
        self._kinds = kinds
        self._has_values = has_values

    def read(self) -> Iterator[tuple[Key, Look]]:
        for kind in self._kinds:
            if self._has_values or kind in COLLECTIONS:
                for key, present in read_range(self._nodes, kind, self._prefix):
                    yield key, _seen(present)
            else:
                for item in Client(self._nodes).iterate(listings.items(kind.name.lower(), raw(self._prefix))):
                    yield make_key(kind, item["key"].encode()), Look(item["etag"], None)

    def look(self, keys: Sequence[Key], seen: Sequence[Look]) -> Iterable[Look]:
        return map(_seen, read_present(self._nodes, keys))


class ExportSide:
    """An export. Its values expire by the time of ``node``."""

    def __init__(self, file: IO[bytes], name: str, prefix: str, kinds: Sequence[Kind], node: Client) -> None:
        self._file = file
        self._name = name
        self._prefix = os.fsencode(prefix)
        self._kinds = kinds
        self._node = node

    def read(self) -> Iterator[tuple[Key, Look]]:
        check_is_own(self._file, self._name)
        check_lines(self._file, self._name)
        last = Key(b"")
        for key, values in read_values(self._file, self._name, wall_ms(self._node)):
            if key <= last:
                raise CommandError(
                    f"{self._name} is not sorted by key, as an export would be: compare it with kvgossip"
                    " import --dry-run"
                )
            last = key
            if values and kind_of(key) in self._kinds and name_of(key).startswith(self._prefix):
                yield key, Look("", _digested(values))

    def look(self, keys: Sequence[Key], seen: Sequence[Look]) -> Iterable[Look]:
        now_ms = wall_ms(self._node)
        for version, content in seen:
            yield Look(version, frozenset(value for value in content or () if not value.is_expired(now_ms)))


def _seen(present: Present) -> Look:
    return Look(present.etag, _digested(present.values))


def _digested(values: Iterable[Value]) -> Content:
    return frozenset(value._replace(body=sha256(value.body).digest()) for value in values)
