"""A history record: one version of a ``kv`` or ``mv`` key, with its author and the versions that it replaced.

A record is the value of an ordinary last-write-wins row, so it is replicated, backed up, expired and
garbage-collected like any other value. The row's key sorts the versions of a key in last-write-wins order:

    row key = RECORD  key  0xff  stamp  writer  counter  source

UTF-8 has no byte 0xff, so the records of one key never mix with those of another. The row's value is
defined in ``record_encoding.py``.

``writer`` and ``counter`` form the *dot*, the unique ID of a write. A ``kv`` key is a last-write-wins
register, and an ``mv`` key keeps concurrent values as siblings. A *policy* is a replicated setting that
enables history for a key prefix.
"""

import struct
from enum import IntEnum
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import RECORD_SUFFIX_BYTES, Key, Kind

_RECORD = bytes([Kind.RECORD])
_SUFFIX = struct.Struct(">BQQQB")
_SEPARATOR = 0xFF


class Source(IntEnum):
    """How a record was created. The numbers are part of the disk and wire formats."""

    WRITE = 0
    """Committed together with the write."""
    LATE = 1
    """Created afterwards for a version that had no record. Its author and parents are unknown.

    For example, a value from before history was enabled is backfilled when it is overwritten.
    """
    SNAPSHOT = 2
    """The value that resulted from increments or changes of the TTL, which carry no value themselves.

    operation                             when its result is saved                  ``has_author``
    the increment that creates a counter  at once                                   yes
    adding, removing or changing the TTL  at once                                   yes
    any other increment                   when the value is replaced or expires     no
    restarting the same TTL (heartbeat)   when the value is replaced or expires     no

    The last two are too frequent to record one by one, so one *cumulative* snapshot holds their result.
    """


class VersionId(NamedTuple):
    """The timestamp and dot of a write. For the versions of one key, this is last-write-wins order."""

    stamp: Stamp
    dot: Dot


class Parent(NamedTuple):
    """A version that a write replaced, and whether a read returned a value for it at that moment."""

    id: VersionId
    had_value: bool


class Retention(NamedTuple):
    """The retention limits that applied to a record, and the dot of the write that set their policy.

    A replaced version is kept for ``keep_ms``, and a key keeps at most ``versions_max`` versions. From
    ``policy_dot``, a node can tell that a record has arrived before its policy.
    """

    keep_ms: int
    versions_max: int
    policy_dot: Dot


class Record(NamedTuple):
    """One version of a key. ``value`` is None for a delete."""

    id: VersionId
    source: Source
    value: Value | None
    retention: Retention
    node: str = ""
    account: str = ""
    """With ``node``, the author: the client's account and the node that accepted the write."""
    parents: tuple[Parent, ...] = ()
    unknown_parents_until: Stamp = STAMP_ZERO
    """The write may also have replaced versions up to this timestamp that its node no longer knew about.

    A write to a ``kv`` key without a row cannot tell whether the key is new, or was deleted and its tombstone
    garbage-collected. Only such a write sets this field. Without it, the forgotten version would be nobody's
    parent, and so be shown to the user as having lost to a concurrent write.
    """
    record_count: int = 1
    """The approximate number of records that the key has had, including this one.

    It tells the writer when to trim old versions, without counting their rows.
    """
    is_purged: bool = False
    """True if a purge, an explicit request to erase a key's old values, has emptied the body of ``value``."""
    repeat_of: VersionId | None = None
    """If this write stored the value that the key already had, the first write in that series.

    If v1, v2 and v3 all store the same value, v2 and v3 are repeats of v1. Repeats do not count toward
    ``versions_max``, so a job that keeps rewriting a key cannot evict its earlier values.
    """
    last_increment_stamp: Stamp = STAMP_ZERO
    """For a snapshot of a counter, the timestamp of the last increment. Release 0.4.0 does not set it.

    Most increments have no record. If a counter was last incremented at 12:05, this field tells a read as of
    12:00 that the counter was still changing, so that its value at 12:00 is unknown.
    """

    @property
    def is_snapshot(self) -> bool:
        return self.source is Source.SNAPSHOT

    @property
    def has_author(self) -> bool:
        """True if the record was committed with its operation, and not derived from the key's row later."""
        return bool(self.node)

    @property
    def is_cumulative_snapshot(self) -> bool:
        """True for a snapshot that was made afterwards, from any number of increments and TTL changes."""
        return self.is_snapshot and not self.has_author

    @property
    def has_increments(self) -> bool:
        return self.last_increment_stamp != STAMP_ZERO

    @property
    def creates_counter(self) -> bool:
        """True for the snapshot of an increment whose node found the key missing or deleted."""
        is_increment = self.last_increment_stamp == self.id.stamp
        return is_increment and self.has_author  # no other increment is recorded at once

    @property
    def value_stamp(self) -> Stamp:
        """When the value's bytes were written. For a snapshot, that is the time of its parent, the PUT."""
        return self.parents[0].id.stamp if self.is_snapshot and self.parents else self.id.stamp

    def is_live(self, at_ms: int) -> bool:
        """True if this version has a value whose TTL has not run out by ``at_ms``."""
        return self.value is not None and not self.value.is_expired(at_ms)

    def is_covered_by_purge(self, purged_before: Stamp) -> bool:
        """True if the value predates the purge. A later TTL change must not preserve a leaked secret."""
        return self.value_stamp < purged_before

    def purged(self) -> "Record":
        """This record without the bytes of its value."""
        if self.value is None:
            return self
        return self._replace(value=self.value._replace(body=b""), is_purged=True)


def record_key(key: Key, version: VersionId, source: Source) -> Key:
    stamp, (writer, counter) = version
    return Key(_RECORD + key + _SUFFIX.pack(_SEPARATOR, stamp, writer, counter, source))


def record_bounds(key: Key) -> tuple[Key, Key]:
    """Return the key range that contains the records of ``key``."""
    return Key(_RECORD + key + b"\xff"), Key(_RECORD + key + b"\xff\xff")


def record_bounds_for_prefix(prefix: Key) -> tuple[Key, Key]:
    """Return the key range of the records of all keys under ``prefix``, whose first byte is a ``Kind``."""
    return Key(_RECORD + prefix), Key(_RECORD + prefix + b"\xff\xff")


def key_of(row_key: Key) -> Key:
    """The key that a record belongs to."""
    return Key(row_key[1:-RECORD_SUFFIX_BYTES])


def version_of(row_key: Key) -> tuple[VersionId, Source]:
    _, stamp, writer, counter, source = _SUFFIX.unpack(row_key[-RECORD_SUFFIX_BYTES:])
    return VersionId(stamp, Dot(writer, counter)), Source(source)
