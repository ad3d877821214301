"""Reading a backup from a file or stdin, for the commands that take one."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import IO

from kvgossip.cli.files.input_file import opened
from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.cli.terminal.output import note
from kvgossip.errors import BackupError, EncodingError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry, End
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.members import decode_member
from kvgossip.model.ids import OF_CLIENTS, Key, Kind, collection_of, is_element, kind_of, name_of
from kvgossip.node.membership.peer_registry import META_MEMBERS
from kvgossip.node.read_path.view import view_of
from kvgossip.node.write_path.clock_record import read_clock
from kvgossip.store.backup_format import About, BackupReader, SavedRow


@dataclass(slots=True)
class Content:
    """What a whole backup holds."""

    about: About
    size: int = 0
    kv_count: int = 0
    mv_count: int = 0
    element_count: int = 0
    """Of sets and maps."""
    deleted_count: int = 0
    """Keys without a value: they were deleted, or had expired."""
    member_count: int = 0
    record_count: int = 0
    """Of the history."""


class ValuesOf:
    """The live values of the rows of a backup, which come in order: first the end of a set, then the set."""

    def __init__(self, now_ms: int) -> None:
        self._now_ms = now_ms
        self._whole = Key(b"")
        self._end: End | None = None

    def __call__(self, key: Key, entry: Entry) -> tuple[Value, ...]:
        """None of an end, a receipt or a row of the history, which are nobody's values."""
        if isinstance(entry, CollectionExpiry):
            self._whole, self._end = key, entry.end
        if isinstance(entry, CollectionExpiry) or kind_of(key) not in OF_CLIENTS:
            return ()
        end = self._end if is_element(key) and collection_of(key) == self._whole else None
        return tuple(view_of(key, entry, "", self._now_ms, end).values)


@contextmanager
def opened_backup(name: str) -> Iterator[IO[bytes]]:
    """The file ``name``, or stdin for ``-``. What is wrong with it as a backup ends the command."""
    try:
        with opened(name) as file:
            yield file
    except BackupError as error:
        raise CommandError(f"{name}: {error}") from None


def verify(file: IO[bytes]) -> Content:
    """Read a backup to its end, and check every part, entry and record. Raises ``BackupError``."""
    reader = BackupReader(file.read)
    content = Content(reader.about)
    content.member_count = sum(name.startswith(META_MEMBERS) for name in reader.own)
    values_of = ValuesOf(reader.about.taken_ms)
    for rows in checked_rows(reader):
        for key, _, entry in rows:
            if kind_of(key) is Kind.RECORD:
                content.record_count += bool(entry.live(reader.about.taken_ms))
            elif kind_of(key) not in OF_CLIENTS or isinstance(entry, CollectionExpiry):
                values_of(key, entry)
            elif not values_of(key, entry):
                content.deleted_count += 1
            elif is_element(key):
                content.element_count += 1
            elif kind_of(key) is Kind.KV:
                content.kv_count += 1
            else:
                content.mv_count += 1
    content.size = reader.position
    return content


def checked_rows(reader: BackupReader) -> Iterator[list[SavedRow]]:
    """The rows, once the node's own records were read. Raises ``BackupError``.

    Rows without the clock of their node are no backup: nobody could tell what is new in them. A clock may
    leave out single writes, but never the latest one of a replica (``model/causality/node_clock.py``).
    """
    clock = _read_clock(reader)
    for rows in reader.rows():
        for key, _, entry in rows:
            if any(dot.counter > clock.greatest(dot.writer) for dot in entry.dots()):
                raise BackupError(
                    f"the entry of {name_of(key)!r} is newer than the version vector in the backup"
                )
        yield rows


def _read_clock(reader: BackupReader) -> NodeClock:
    """The clock among the node's own records, all of which are checked. Raises ``BackupError``."""
    try:
        for name, data in reader.own.items():
            if name.startswith(META_MEMBERS):
                decode_member(data)
        return read_clock(reader.own.get)  # a node that has never held anything has none
    except EncodingError as error:
        raise BackupError(f"the node's metadata cannot be read ({error})") from None


def why_partial(about: About) -> str:
    """The warning about a backup that was taken with ``--allow-partial`` of a node that may lack data."""
    return (
        f"this backup may be incomplete: when it was taken, node {about.node} reported that it"
        f' "{about.partial_because}"'
    )


def warn_if_partial(about: About) -> None:
    if about.partial_because:
        note(why_partial(about))


def moment(about: About) -> str:
    """When a backup was taken, for people."""
    return datetime.fromtimestamp(about.taken_ms / 1_000, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
