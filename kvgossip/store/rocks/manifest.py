"""Reads RocksDB's MANIFEST, and removes the unsynced tail that a power loss may leave in it.

The MANIFEST is a log of *edits*, each of which adds or removes SST files, or declares WAL files obsolete. Its
*tail* begins at the first record that is damaged or stale. Every edit states the next unused file number,
which never decreases, so a stale block of an earlier MANIFEST is recognized despite its valid checksums.
The edits of a flush form an *atomic group*, which RocksDB applies entirely or not at all. If one of them is
damaged, the tail therefore begins with the group.

RocksDB deletes a file only after it has synced the edit that makes the file obsolete. If every file that the
intact edits need still exists, the tail is therefore removed (``tails.py``), and its flush or compaction is
repeated. If a file is missing, or edits of several later syncs follow, the tail had been synced. It then
stays, so that the corruption is reported.

A synced edit does not always leave such evidence. Ingesting the files of a snapshot transfer makes no file
obsolete, so a damaged edit among the last two is removed then, although it had been synced.

Sources: RocksDB 9.8, ``db/version_edit.cc`` and ``db/version_set.cc``.
"""

from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from kvgossip.store.rocks.files import MANIFEST_TAIL, current_manifest, log_files, table_numbers
from kvgossip.store.rocks.log_format import (
    Fields,
    find_fragment_end,
    find_record_starts,
    has_recoverable_header,
    read_records,
    truncate,
)
from kvgossip.store.rocks.schema import Family
from kvgossip.store.rocks.tails import ReportTail, keep_tails

UNSYNCED_BYTES_MAX = 1 << 20
"""Checksums are verified within this distance of the end. One sync covers far less."""

_COMPARATOR, _LOG_NUMBER, _NEXT_FILE, _LAST_SEQUENCE, _DELETED_TABLE = 1, 2, 3, 4, 6
_PREVIOUS_LOG, _OLDEST_LOG, _NEW_TABLE, _FAMILY, _NEW_FAMILY, _LAST_FAMILY = 9, 10, 103, 200, 201, 203
_EDITS_LEFT_IN_GROUP = 300
_NUMBER_TAGS = (
    _LOG_NUMBER,
    _NEXT_FILE,
    _LAST_SEQUENCE,
    _PREVIOUS_LOG,
    _OLDEST_LOG,
    _FAMILY,
    _LAST_FAMILY,
    _EDITS_LEFT_IN_GROUP,
)
_OPTIONAL_TAG_BIT = 1 << 13
"""Marks the tags of strings that a reader may skip."""
_END_OF_TABLE = 1
_EDIT_PREFIX = rb"[\2\3\x09]"
"""An edit of a running database begins with a log number or the next file number."""


@dataclass(slots=True)
class Manifest:
    """What the intact edits of a MANIFEST say."""

    intact_bytes: int = 0
    next_file: int = 0
    last_sequence: int = 0
    """The highest sequence number in the SST files."""
    oldest_log: int = 0
    """All WAL files with lower numbers have been flushed."""
    next_file_at_oldest_log: int = 0
    """``next_file`` when ``oldest_log`` got its value."""
    named_logs: set[int] = field(default_factory=set)
    """The WAL files, from ``oldest_log`` on, up to which some column family has been flushed."""
    tables: set[int] = field(default_factory=set)
    family_count: int = 0
    """The column families other than the default one."""

    def is_oldest_log(self, number: int) -> bool:
        """Return True if no WAL file before this needed one can be missing."""
        # A flush names the oldest WAL exactly. A recovery gives a lower bound for the one that it created.
        is_from_recovery = number < self.next_file_at_oldest_log and number not in self.named_logs
        return number == self.oldest_log or (self.oldest_log > 0 and is_from_recovery)


@dataclass(slots=True)
class _Edit:
    numbers: dict[int, int] = field(default_factory=dict)
    """The numeric fields by their tags."""
    deleted_tables: list[int] = field(default_factory=list)
    new_tables: list[int] = field(default_factory=list)
    is_new_family: bool = False


def read_manifest(path: Path) -> Manifest:
    """Read the current MANIFEST of the database in ``path``. Raises ``OSError``."""
    file, manifest = current_manifest(path), Manifest()
    group: list[_Edit] = []
    for record in read_records(file, verify_from=file.stat().st_size - UNSYNCED_BYTES_MAX):
        edit = _decode_edit(record.payload)
        # Only the summary with which a MANIFEST begins has no file number.
        if edit.numbers.get(_NEXT_FILE, 0) < manifest.next_file:
            break
        group.append(edit)
        if not edit.numbers.get(_EDITS_LEFT_IN_GROUP):
            for grouped in group:
                _apply(grouped, manifest)
            manifest.intact_bytes, group = record.end, []
    return manifest


def remove_unsynced_edits(path: Path, report_tail: ReportTail) -> None:
    """Remove the tail of the MANIFEST, unless it is known to have been synced. Raises ``OSError``."""
    file, manifest = current_manifest(path), read_manifest(path)
    if (
        manifest.intact_bytes < file.stat().st_size
        and manifest.next_file
        # RocksDB writes an OPTIONS file only after it has synced the creation of all families.
        and (manifest.family_count >= len(Family) or not any(path.glob("OPTIONS-*[0-9]")))
        and _has_needed_files(path, manifest)
        and not _has_later_syncs(file, manifest)
        and not has_recoverable_header(file)
    ):
        keep_tails({file: manifest.intact_bytes}, path / MANIFEST_TAIL, report_tail)
        truncate(file, manifest.intact_bytes)


def _has_needed_files(path: Path, manifest: Manifest) -> bool:
    tables = table_numbers(path)
    if tables <= manifest.tables:  # so the tail has added none
        return tables == manifest.tables
    logs = [log for log in log_files(path) if int(log.stem) >= manifest.oldest_log]
    if not manifest.tables <= tables or not logs:
        return False
    records = (record for log in logs for record in read_records(log, verify_from=0))
    first_sequence = next((int.from_bytes(record.payload[:8], "little") for record in records), None)
    if first_sequence is not None and first_sequence > manifest.last_sequence + 1:
        return False
    if not manifest.oldest_log:  # nothing had been flushed
        return first_sequence is not None
    return manifest.is_oldest_log(int(logs[0].stem))


def _has_later_syncs(file: Path, manifest: Manifest) -> bool:
    """Return True if edits of several syncs follow the damaged one. Those of one sync share a file number.

    They must follow it directly, because stale blocks of another database may hold any numbers.
    """
    records = list(find_record_starts(file, manifest.intact_bytes, _EDIT_PREFIX))
    if not records or records[0].begin != find_fragment_end(file, manifest.intact_bytes):
        return False
    numbers = {_decode_edit(record.payload).numbers.get(_NEXT_FILE, 0) for record in records}
    return sum(number > manifest.next_file for number in numbers) > 1


def _apply(edit: _Edit, manifest: Manifest) -> None:
    numbers = edit.numbers
    manifest.next_file = numbers.get(_NEXT_FILE, 0)
    manifest.last_sequence = max(manifest.last_sequence, numbers.get(_LAST_SEQUENCE, 0))
    if _LOG_NUMBER in numbers:
        manifest.named_logs.add(numbers[_LOG_NUMBER])
    if numbers.get(_OLDEST_LOG, 0) > manifest.oldest_log:
        manifest.oldest_log, manifest.next_file_at_oldest_log = numbers[_OLDEST_LOG], 0
        manifest.named_logs = {log for log in manifest.named_logs if log >= manifest.oldest_log}
    manifest.next_file_at_oldest_log = manifest.next_file_at_oldest_log or manifest.next_file
    manifest.tables.difference_update(edit.deleted_tables)
    manifest.tables.update(edit.new_tables)
    manifest.family_count += edit.is_new_family


def _decode_edit(payload: bytes) -> _Edit:
    """Decode the fields up to the first unknown one. RocksDB writes those that matter here first."""
    edit, fields = _Edit(), Fields(payload)
    with suppress(IndexError):  # RocksDB reports a malformed edit
        while not fields.is_at_end:
            tag = fields.read_number()
            if tag in _NUMBER_TAGS:
                edit.numbers[tag] = fields.read_number()
            elif tag in (_COMPARATOR, _NEW_FAMILY) or tag & _OPTIONAL_TAG_BIT:
                edit.is_new_family |= tag == _NEW_FAMILY
                fields.skip_string()
            elif tag == _DELETED_TABLE:
                fields.read_number()  # its level
                edit.deleted_tables.append(fields.read_number())
            elif tag == _NEW_TABLE:
                edit.new_tables.append(_decode_new_table(fields))
            else:
                break
    return edit


def _decode_new_table(fields: Fields) -> int:
    _level, number, _size = fields.read_number(), fields.read_number(), fields.read_number()
    for _ in range(2):  # its first and last key
        fields.skip_string()
    for _ in range(2):  # its lowest and highest sequence number
        fields.read_number()
    while fields.read_number() != _END_OF_TABLE:
        fields.skip_string()
    return number
