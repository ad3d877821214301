"""Reads and writes the internal rows of the version history, such as old versions and retention policies.

Each is an ordinary LWW register, so it replicates and expires like client data. Writes are *staged*, which
means added to the next commit, and reads see the staged changes.
"""

from typing import NamedTuple

from kvgossip.config import STAMP_MS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO, Stamp
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.encoding.registers import encode_kv
from kvgossip.model.ids import Key
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.staging_area import NO_PREFETCH, PrefetchedRows


class HistoryRow(NamedTuple):
    """A history row, including staged changes. ``entry`` is None if the row does not exist."""

    key: Key
    entry: LwwRegister | None = None
    data: bytes = b""
    """The encoding of ``entry``."""

    @property
    def value(self) -> Value | None:
        return None if self.entry is None else self.entry.value


class HistoryRows:
    """Accesses history rows. Each change gets its own dot, so it replicates like a client write."""

    def __init__(self, group_commit: GroupCommit) -> None:
        self._group_commit = group_commit

    def find(self, key: Key, prefetched: PrefetchedRows = NO_PREFETCH) -> HistoryRow:
        """Read a row. Raises ``CorruptRowError`` or ``EncodingError``."""
        data = self._group_commit.find(key, prefetched)
        return (
            HistoryRow(key) if data is None else HistoryRow(key, as_register(decode_entry(key, data)), data)
        )

    def put(
        self, row: HistoryRow, value: Value | None, now: Now, *, above: Stamp = STAMP_ZERO
    ) -> LwwRegister | None:
        """Replace a row, or delete it if ``value`` is None. Return None if timestamps are exhausted.

        The new timestamp is later than both the row's and ``above``.
        """
        stamp = self._next_stamp(row, now, above)
        return self._stage(row, LwwRegister(self._group_commit.writer.next_dot(), stamp, value), now)

    def expire_at(self, row: HistoryRow, expires_ms: int, now: Now) -> None:
        """Change a record's expiry with a touch: a change of the TTL without rewriting the value.

        Rewriting the record could win against a concurrent purge or removal on another node, and bring the
        value back.
        """
        assert row.entry is not None
        dot, stamp = self._group_commit.writer.next_dot(), self._next_stamp(row, now, STAMP_ZERO)
        self._stage(row, row.entry.with_touch(dot, stamp, min(expires_ms, STAMP_MS_MAX)), now)

    def _next_stamp(self, row: HistoryRow, now: Now, above: Stamp) -> Stamp:
        return self._group_commit.hlc.next(
            now, above=max(above, row.entry.last_stamp) if row.entry else above
        )

    def _stage(self, row: HistoryRow, entry: LwwRegister, now: Now) -> LwwRegister | None:
        """Add ``entry`` to the next commit as a local write. Return None if its timestamp is out of range."""
        group_commit = self._group_commit
        stamp = entry.last_stamp
        if stamp > STAMP_MAX:
            return None
        summary = None
        if row.entry is not None:
            # The store needs the old row's digest and GC deadline to update its Merkle tree and GC index.
            summary = group_commit.summary_of(row.key, row.entry, group_commit.digest_of(row.key, row.data))
        # The last dot is the new one: that of the touch if there is one, and otherwise that of the write.
        group_commit.stage_own_dot(entry.dots()[-1])
        group_commit.stage_entry(
            row.key,
            entry,
            encode_kv(entry),
            replaced=summary,
            source=None,  # no peer sent this entry
            is_local_write=True,
            old_size=len(row.data),
        )
        group_commit.hlc.use(stamp, now)
        group_commit.formats.mark_history()  # flags the data directory as containing history rows
        group_commit.writer.history_count += 1  # keeps this dot out of the count of client writes
        return entry


def as_register(entry: Entry) -> LwwRegister:
    """Narrow the type of a history entry. Raises ``EncodingError`` unless it is an LWW register."""
    if not isinstance(entry, LwwRegister):
        raise EncodingError("a history row is not a last-write-wins register")
    return entry
