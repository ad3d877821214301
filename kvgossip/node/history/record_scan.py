"""Scans the stored history records of one key, newest first, one page at a time.

A key may store more versions than its policy allows, because the excess is deleted in the background. The
scan hides that excess by applying the same ``VersionLimit``. With a limit of 2 and the versions A, B and C,
it yields C and B. If A is still a current sibling of a multi-value key, it yields A too.

A version can have two records: the original, committed with its write (``Source.WRITE``), and one that a node
without the original has reconstructed (``Source.LATE``). The scan yields both, the original last.
"""

from collections.abc import Iterator

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.history.policy import Policy
from kvgossip.model.history.record import Record, Source, VersionId, record_bounds, record_key, version_of
from kvgossip.model.history.record_encoding import decode_record
from kvgossip.model.history.version_limit import VersionLimit
from kvgossip.model.ids import Key
from kvgossip.node.history.history_rows import as_register
from kvgossip.node.read_path.scan import STEP_BYTES, STEP_ROWS
from kvgossip.node.read_path.view import RowSource


class RecordScan:
    """Call ``next_page`` until the scan ``is_done``."""

    def __init__(
        self, rows: RowSource, key: Key, policy: Policy | None, current_siblings: set[VersionId], wall_ms: int
    ) -> None:
        self.is_done = False
        self.has_records = False
        """True if the scan has found a stored record that is neither deleted nor expired."""
        self._rows = rows
        self._key = key
        self._current_siblings = current_siblings
        self._wall_ms = wall_ms
        self._limit = None if policy is None else VersionLimit(policy.retention.versions_max)
        """Without a policy, this is None until the newest record supplies its own limit."""
        self._start, self._end = record_bounds(key)

    @property
    def is_limit_reached(self) -> bool:
        """True if the key has its limit of versions, so older ones may have been removed."""
        return self._limit is not None and self._limit.is_reached

    @property
    def trimmed_before(self) -> Stamp:
        """The timestamp before which the limit may have removed versions."""
        return STAMP_ZERO if self._limit is None else self._limit.trimmed_before

    def next_page(self) -> Iterator[Record]:
        """Yield the visible records of the next page. Raises ``CorruptRowError``."""
        rows = self._rows.scan(self._start, self._end, rows_max=STEP_ROWS, bytes_max=STEP_BYTES, reverse=True)
        self.is_done = not rows
        for row_key, entry, _ in rows:
            self._end = row_key  # the next page starts below this row
            version, _ = version_of(row_key)
            value = as_register(entry).live(self._wall_ms)  # None if the record was deleted or has expired
            if self.is_limit_reached and not self._is_visible(version):
                # An even older version may still be a current sibling, so stop only after passing them all.
                if all(version < sibling for sibling in self._current_siblings):
                    self.is_done = True
                    return
            elif value is not None:
                self.has_records = True
                record = decode_record(row_key, value.body)
                self._count_version(record)
                if self._is_visible(version):
                    yield record

    def _is_visible(self, version: VersionId) -> bool:
        """True for a current sibling, or a version that has been counted and fits within the limit.

        Once the limit is reached, no further version can fit, so the answer is valid without counting.
        """
        assert self._limit is not None
        return self._limit.keeps(version) or version in self._current_siblings

    def _count_version(self, record: Record) -> None:
        """Count the record's version toward the limit, only once even if it has two records."""
        if self._limit is None:
            self._limit = VersionLimit(max(record.retention.versions_max, 1))
        if self._limit.has_counted(record.id):
            return
        # A write that repeats the key's value does not use up the limit. Only the original record says so.
        original = self._find_original(record.id) if record.source is Source.LATE else record
        self._limit.count(record.id, repeat_of=None if original is None else original.repeat_of)

    def _find_original(self, version: VersionId) -> Record | None:
        row_key = record_key(self._key, version, Source.WRITE)
        entry = self._rows.get(row_key)
        value = None if entry is None else as_register(entry).value
        return None if value is None else decode_record(row_key, value.body)
