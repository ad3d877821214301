"""Computes what a read returns, for every data type.

The stored entry alone is not enough. Values expire, a counter is the sum of its per-writer shards, and an
element of a set or map depends on the TTL of its collection, which is a separate row. ``view_of`` applies
these rules for every reader.

The class of an entry depends on its key:

    ``kv`` key                  ``LwwRegister``, or ``CounterEntry`` once incremented
    ``mv`` key                  ``MvRegister``
    element of a set or map     ``MvRegister``, or ``CounterEntry`` once incremented
    the set or map itself       ``CollectionExpiry``

A row's *stored version* is a hash of its entry, and is normally also the ETag (``View.version``). But a
counter or an entry with several siblings can partly expire, which changes the result and not the stored
bytes. The ETag then has the number of expired parts as a suffix.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry, visible_element, visible_value
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE, Value, parse_integer
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.encoding.mv_registers import peek_sibling
from kvgossip.model.ids import Key, Kind, collection_of, is_element
from kvgossip.named_tuples import new_tuple
from kvgossip.replica.writes.committed_rows import RowError
from kvgossip.store.element_index import ElementIndex

LiveElements = ElementIndex
"""A cached list of a large set's or map's live elements. The alias spares callers a store import."""
_MV = int(Kind.MV)
_PLAIN_KINDS = frozenset({int(Kind.KV), _MV})
"""Keys of these kinds belong to no set or map."""


class RowSource(Protocol):
    """The read methods of a ``Replica``. All but ``read_many`` raise ``CorruptRowError``.

    ``get`` returns a decoded entry. ``read``, ``read_many`` and ``scan`` add its stored version, and
    ``scan_bytes`` leaves the entries encoded.
    """

    def get(self, key: Key) -> Entry | None: ...

    def read(self, key: Key) -> tuple[Entry, str] | None: ...

    def read_many(self, keys: Sequence[Key]) -> list[tuple[Entry, str] | RowError | None]: ...

    def scan(
        self, start: Key, end: Key, *, rows_max: int, bytes_max: int, reverse: bool
    ) -> list[tuple[Key, Entry, str]]: ...

    def scan_bytes(
        self, start: Key, end: Key, *, rows_max: int, bytes_max: int
    ) -> Sequence[tuple[Key, bytes]]: ...

    def element_index(self, position: Key, wall_ms: int, *, create: bool) -> ElementIndex | None: ...


class View(NamedTuple):
    key: Key
    value: Value | None
    """The live value, if any. With several siblings, it is the latest one."""
    version: str
    """The ETag, equal on all nodes that hold the same entry. Empty if this node has no row for the key."""
    timestamp: Timestamp
    dot: Dot | None
    """``timestamp`` and ``dot`` identify the write that the read returns, or that removed the value."""
    entry: Entry | None
    siblings: tuple[Sibling, ...] = ()
    """The live values of an ``mv`` key, oldest first. Every front end shows them in this order."""
    collection_expiry: Expiry | None = None
    """The expiry of the set or map that an element belongs to."""

    @property
    def is_deleted(self) -> bool:
        """True if the row is a tombstone. False if there is no row, or its value has merely expired."""
        return self.entry is not None and self.entry.is_tombstone

    @property
    def is_counter(self) -> bool:
        """True if the value is an integer with increments that no PUT or DELETE has overwritten."""
        shards = self.entry.shards if isinstance(self.entry, CounterEntry) else ()
        is_number = self.value is not None and parse_integer(self.value) is not None
        return is_number and any(not shard.is_reset for shard in shards)

    @property
    def values(self) -> list[Value]:
        """All live values: the siblings of an ``mv`` key, and otherwise at most one."""
        if self.siblings:
            return [sibling.value for sibling in self.siblings if sibling.value is not None]
        return [] if self.value is None else [self.value]

    @property
    def size(self) -> int:
        if not self.siblings:
            return 0 if self.value is None else len(self.value.body)
        return sum([len(value.body) for value in self.values])

    @property
    def context(self) -> VersionVector | None:
        """The causal context of an ``mv`` key that has a row."""
        return (
            self.entry.version_vector if self.key[0] == _MV and isinstance(self.entry, MvRegister) else None
        )

    def dots(self) -> tuple[Dot, ...]:
        """The writes behind this view. A session token lists them, so that no later read is older."""
        dots = () if self.entry is None else self.entry.dots()
        return dots if self.collection_expiry is None else (*dots, self.collection_expiry.dot)


def read_view(rows: RowSource, key: Key, wall_ms: Callable[[], int]) -> View:
    """Read one key, calling ``wall_ms`` only if the time matters. Raises ``CorruptRowError``."""
    entry, stored_version = rows.read(key) or (None, "")
    # Two fast paths, for ``kv`` and ``mv`` keys: without a TTL, the view is the same at any time.
    if isinstance(entry, LwwRegister) and (entry.value is None or not entry.value.expires_ms):
        return new_tuple(
            View, (key, entry.value, stored_version, entry.timestamp, entry.dot, entry, (), None)
        )
    if key[0] == _MV and isinstance(entry, MvRegister):
        expiring = [
            sibling for sibling in entry.siblings if sibling.value is not None and sibling.value.expires_ms
        ]
        # If no sibling has a TTL, any time gives the same view, so 0 saves reading the clock.
        return _multi_value_view(key, entry, stored_version, wall_ms() if expiring else 0)
    now_ms = wall_ms()
    collection_expiry = None if key[0] in _PLAIN_KINDS else read_collection_expiry(rows, key)
    return view_of(key, entry, stored_version, now_ms, collection_expiry)


def read_views(rows: RowSource, keys: Sequence[Key], wall_ms: int) -> list[View | RowError]:
    """Read several keys at half the cost of single reads. A key that fails yields its error.

    An existing ``kv`` or ``mv`` row is converted directly. Errors, missing rows and elements, which need the
    TTL of their set or map, go through ``_view_or_error``.
    """
    return [
        view_of(key, entry=row[0], stored_version=row[1], wall_ms=wall_ms)
        if isinstance(row, tuple) and key[0] in _PLAIN_KINDS
        else _view_or_error(rows, key, row, wall_ms)
        for key, row in zip(keys, rows.read_many(keys), strict=True)
    ]


def view_of(
    key: Key, entry: Entry | None, stored_version: str, wall_ms: int, collection_expiry: Expiry | None = None
) -> View:
    """Return the view of a row. For an element, ``collection_expiry`` is the expiry of its set or map."""
    if isinstance(entry, LwwRegister):
        dot, timestamp, value, _ = entry
        if value is not None and 0 < value.expires_ms <= wall_ms:
            value = None
        return View(key, value, stored_version, timestamp, dot, entry, (), None)
    if entry is None:
        return View(key, None, "", TIMESTAMP_ZERO, None, None, (), collection_expiry)
    if isinstance(entry, CollectionExpiry):
        # This row holds only the TTL of a set or map, and has no value.
        return View(key, value=None, version="", timestamp=entry.timestamp, dot=entry.expiry.dot, entry=entry)
    if key[0] not in _PLAIN_KINDS and is_element(key):
        return _element_view(key, entry, stored_version, wall_ms, collection_expiry)
    if isinstance(entry, CounterEntry):
        dot, timestamp = entry.last_write
        return View(key, entry.live(wall_ms), entry.version(stored_version, wall_ms), timestamp, dot, entry)
    return _multi_value_view(key, entry, stored_version, wall_ms)


def _element_view(
    key: Key,
    entry: MvRegister | CounterEntry,
    stored_version: str,
    wall_ms: int,
    collection_expiry: Expiry | None,
) -> View:
    can_partly_expire = isinstance(entry, CounterEntry) or len(entry.siblings) > 1
    version = entry.version(stored_version, wall_ms) if can_partly_expire else stored_version
    value = visible_element(entry, wall_ms, expiry=collection_expiry)
    last_dot = max(entry.value_dots(), default=None)
    return View(key, value, version, entry.last_timestamp, last_dot, entry, (), collection_expiry)


def _multi_value_view(key: Key, entry: MvRegister, stored_version: str, wall_ms: int) -> View:
    """Report the latest live sibling or, if there is none, the latest deleted or expired one."""
    can_partly_expire = len(entry.siblings) > 1
    version = entry.version(stored_version, wall_ms) if can_partly_expire else stored_version
    live = entry.live(wall_ms)
    candidates = live or entry.siblings
    if not candidates:
        return View(key, value=None, version=version, timestamp=TIMESTAMP_ZERO, dot=None, entry=entry)
    if len(candidates) > 1:
        candidates = tuple(sorted(candidates, key=lambda sibling: (sibling.timestamp, sibling.dot)))
    latest = candidates[-1]
    value, siblings = (latest.value, candidates) if live else (None, ())
    return View(key, value, version, latest.timestamp, latest.dot, entry, siblings, None)


def _view_or_error(
    rows: RowSource, key: Key, row: tuple[Entry, str] | RowError | None, wall_ms: int
) -> View | RowError:
    if isinstance(row, Exception):
        return row
    entry, stored_version = row or (None, "")
    try:
        return view_of(key, entry, stored_version, wall_ms, read_collection_expiry(rows, key))
    except (CorruptRowError, EncodingError) as error:
        return error


# -- sets and maps


def read_collection_expiry(rows: RowSource, key: Key) -> Expiry | None:
    """Return the expiry of a set or map, given its key or that of an element. Raises ``CorruptRowError``."""
    if key[0] in _PLAIN_KINDS:
        return None
    entry = rows.get(collection_of(key) if is_element(key) else key)
    return entry.expiry if isinstance(entry, CollectionExpiry) else None


def expiry_ms(expiry: Expiry | None, wall_ms: int) -> int:
    """When a set or map expires; 0 if it has no TTL, or if that has run out."""
    return expiry.at_ms if expiry is not None and expiry.at_ms > wall_ms else 0


def peek_element(key: Key, data: bytes, expiry: Expiry | None, wall_ms: int) -> tuple[bool, tuple[Dot, ...]]:
    """Return whether an element is live, and its writes. For most elements this needs no decoding."""
    sibling = peek_sibling(data)
    if sibling is None:
        entry = decode_entry(key, data)
        view = view_of(key, entry, "", wall_ms, expiry)
        return view.value is not None, entry.value_dots()
    dot, timestamp, has_value = sibling
    is_live = has_value and (expiry is None or timestamp >= expiry.read_cutoff(wall_ms))
    return is_live, (dot,)


def with_own_ttl(view: View, wall_ms: int) -> Value:
    """Return the value of a live element with its own expiry time, ignoring that of its collection.

    A read reports the earlier of the two, but whatever copies or rewrites an element needs them apart. If a
    member took over its set's TTL of one minute, it would still expire then after the set had been renewed.
    """
    assert view.value is not None
    assert not isinstance(view.entry, CollectionExpiry)
    if view.collection_expiry is None:
        return view.value
    own = visible_value(view.entry, wall_ms, cutoff=view.collection_expiry.read_cutoff(wall_ms))
    if own is None:  # it has expired since the view was read
        return view.value
    return view.value._replace(expires_ms=own.expires_ms)


# -- content types


FORM = "application/x-www-form-urlencoded"
TEXT = "text/plain; charset=utf-8"


def response_content_type(value: Value) -> str:
    """Return the ``Content-Type`` for a response whose body is the raw value.

    ``curl -d`` labels everything as a form, and that type is stored with the value. A browser would download
    such a value, so text that was sent as a form is served as plain text. JSON responses report the stored
    type instead, because exports and comparisons need it.
    """
    content_type = value.content_type
    if not content_type:
        return DEFAULT_CONTENT_TYPE
    return TEXT if content_type.startswith(FORM) and _is_text(value.body) else content_type


def _is_text(body: bytes) -> bool:
    try:
        return "\0" not in body.decode()
    except UnicodeDecodeError:
        return False
