"""Lists the ranges of rows that the revert of a prefix scans, in order.

A revert restores the keys of one data type, ``kv`` or ``mv``, from their history records. It also scans all
other data under the prefix, in order to report what has changed but was not restored. A client's cursor is a
row key, so it identifies both the phase and the position within it.
"""

from enum import Enum, auto
from typing import NamedTuple

from kvgossip.model.history.change_marker import marker_key
from kvgossip.model.history.record import record_bounds_for_prefix
from kvgossip.model.ids import Key, Kind, name_of
from kvgossip.service.errors import OperationError, Reason


class Rows(Enum):
    """What a phase scans."""

    HISTORY_RECORDS = auto()
    CURRENT_VALUES = auto()
    """The keys' own rows, which reveal keys that have changed but have no records."""
    COLLECTIONS = auto()
    """The rows of sets or maps, which have no history."""
    CHANGE_MARKERS = auto()
    """The rows that say when a key without a history last changed, after GC has removed its tombstones."""


class Phase(NamedTuple):
    rows: Rows
    key_prefix: Key
    """The client's keys that the rows describe: a byte for the data type, and the prefix of their names."""

    @property
    def row_prefix(self) -> Key:
        if self.rows is Rows.HISTORY_RECORDS:
            start, _ = record_bounds_for_prefix(self.key_prefix)
            return start
        return marker_key(self.key_prefix) if self.rows is Rows.CHANGE_MARKERS else self.key_prefix


def remaining_phases(prefix: Key, position: Key | None) -> list[Phase]:
    """Return the phases from the one that contains ``position`` on. Raises ``OperationError``."""
    other_kind = Kind.MV if prefix[0] == Kind.KV else Kind.KV
    other, sets, maps = (Key(bytes([kind]) + name_of(prefix)) for kind in (other_kind, Kind.SET, Kind.MAP))
    phases = [
        Phase(Rows.HISTORY_RECORDS, prefix),  # only this phase writes
        Phase(Rows.CURRENT_VALUES, prefix),
        Phase(Rows.HISTORY_RECORDS, other),
        Phase(Rows.CURRENT_VALUES, other),
        Phase(Rows.COLLECTIONS, sets),
        Phase(Rows.COLLECTIONS, maps),
        Phase(Rows.CHANGE_MARKERS, other),
        Phase(Rows.CHANGE_MARKERS, sets),
        Phase(Rows.CHANGE_MARKERS, maps),
    ]
    for index, phase in enumerate(phases):
        if not position or position.startswith(phase.row_prefix):
            return phases[index:]
    raise OperationError(
        Reason.BAD_CURSOR, "the cursor belongs to another revert; send it with the same prefix as before"
    )
