"""Reads and verifies a backup from a file or stdin."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import IO

from kvgossip.errors import BackupError, EncodingError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.members import decode_member
from kvgossip.model.ids import CLIENT_KINDS, Key, Kind, collection_of, is_element, kind_of, name_of
from kvgossip.replica.membership.peer_registry import META_MEMBERS
from kvgossip.replica.reads.view import view_of, with_own_ttl
from kvgossip.replica.writes.metadata import read_clock
from kvgossip.store.backup_format import About, BackupReader, BackupRow
from kvgossip.terminal.exit_code import CommandError
from kvgossip.terminal.output import print_note
from kvgossip.tools.files.input_file import open_input


@dataclass(slots=True)
class BackupSummary:
    """The header of a verified backup, and counts of its contents."""

    header: About
    size: int = 0
    kv_count: int = 0
    mv_count: int = 0
    element_count: int = 0
    deleted_count: int = 0
    """Keys without a value: they were deleted, or had expired."""
    member_count: int = 0
    history_record_count: int = 0


class LiveValueReader:
    """Extracts the live values of backup rows.

    The TTL of a set or map is stored in a separate *expiry row*, which sorts before the collection's
    elements. Call this object with every row in key order, so that it can omit the expired elements.
    The others are returned with only their own TTL.
    """

    def __init__(self, now_ms: int) -> None:
        self._now_ms = now_ms
        self._collection = Key(b"")
        self._collection_expiry: Expiry | None = None

    def __call__(self, key: Key, entry: Entry) -> tuple[Value, ...]:
        """Return a row's live values. Expiry rows, idempotency records and history rows have none."""
        if isinstance(entry, CollectionExpiry):
            self._collection, self._collection_expiry = key, entry.expiry
        if isinstance(entry, CollectionExpiry) or kind_of(key) not in CLIENT_KINDS:
            return ()
        expiry = (
            self._collection_expiry if is_element(key) and collection_of(key) == self._collection else None
        )
        view = view_of(key, entry, "", self._now_ms, expiry)
        if expiry is not None and view.value is not None:
            return (with_own_ttl(view, self._now_ms),)
        return tuple(view.values)


@contextmanager
def opened_backup(name: str) -> Iterator[IO[bytes]]:
    """Open ``name``, or stdin for ``-``, converting any ``BackupError`` to ``CommandError``."""
    try:
        with open_input(name) as file:
            yield file
    except BackupError as error:
        raise CommandError(f"{name}: {error}") from None


def verify(file: IO[bytes]) -> BackupSummary:
    """Read a backup to its end, and check every part, entry and record. Raises ``BackupError``."""
    reader = BackupReader(file.read)
    summary = BackupSummary(reader.about)
    summary.member_count = sum(name.startswith(META_MEMBERS) for name in reader.meta)
    live_values = LiveValueReader(reader.about.taken_ms)
    for rows in checked_rows(reader):
        for key, _, entry in rows:
            if kind_of(key) is Kind.RECORD:
                summary.history_record_count += bool(entry.live(reader.about.taken_ms))
            elif kind_of(key) not in CLIENT_KINDS or isinstance(entry, CollectionExpiry):
                # Not counted, but the reader must see a collection's expiry row before its elements.
                live_values(key, entry)
            elif not live_values(key, entry):
                summary.deleted_count += 1
            elif is_element(key):
                summary.element_count += 1
            elif kind_of(key) is Kind.KV:
                summary.kv_count += 1
            else:
                summary.mv_count += 1
    summary.size = reader.position
    return summary


def checked_rows(reader: BackupReader) -> Iterator[list[BackupRow]]:
    """Yield the rows, checking them against the backup's node clock. Raises ``BackupError``.

    Without a matching clock, peers could not tell which of the rows are new. A clock may have gaps, but it
    always includes each writer's latest dot (``model/causality/node_clock.py``).
    """
    clock = _read_clock(reader)
    for rows in reader.rows():
        for key, _, entry in rows:
            if any(dot.counter > clock.max_counter(dot.writer) for dot in entry.dots()):
                raise BackupError(
                    f"the entry of {name_of(key)!r} is newer than the version vector in the backup"
                )
        yield rows


def _read_clock(reader: BackupReader) -> NodeClock:
    """Validate the backup's metadata and return its node clock. Raises ``BackupError``."""
    try:
        for name, data in reader.meta.items():
            if name.startswith(META_MEMBERS):
                decode_member(data)
        return read_clock(reader.meta.get)  # a node that never stored anything has no clock record
    except EncodingError as error:
        raise BackupError(f"the node's metadata cannot be read ({error})") from None


def partial_backup_warning(header: About) -> str:
    """The warning about a backup that was taken with ``--allow-partial`` of a node that may lack data."""
    return (
        f"this backup may be incomplete: when it was taken, node {header.node} reported that it"
        f' "{header.partial_because}"'
    )


def warn_if_partial(header: About) -> None:
    if header.partial_because:
        print_note(partial_backup_warning(header))


def format_backup_time(header: About) -> str:
    return datetime.fromtimestamp(header.taken_ms / 1_000, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
