"""The marker files, in which the store records what RocksDB does not.

**Synced lengths.** ``SYNCED`` has the synced length of the newest WAL file, and ``LOG_LIST`` that of every
needed one. Syncing them would cost a second sync per commit, so after a power loss they may hold anything. An
earlier version understates the lengths, which is harmless. Other content is ignored: a marker must have
plausible numbers, and must not carry the tag of another database. The tag is a last entry with the file
number 0, which the markers of releases up to 0.10.0 lack. After a process crash, the lengths are exact.

**A clean close** moves every batch into SST files and leaves an empty WAL, which backup tools often skip. The
file ``CLOSED`` records that no WAL is needed. It names the MANIFEST, because RocksDB starts a new one
whenever it opens for writing. The record thus expires before the next write, whichever program makes it.

**A data loss** is recorded in ``LOST_LOG`` before recovery discards the evidence. The file's existence is
what counts, whatever it holds.
"""

import os
import struct
import zlib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from kvgossip.durable_sync import sync_durably
from kvgossip.store.rocks.files import (
    CLOSED,
    IDENTITY,
    LOG_LIST,
    LOST_LOG,
    SYNCED,
    current_manifest,
    sync_directory,
)

GAP_NOTE = ", and later writes may have survived"
"""Ends the reason for a loss after which the rows and their indexes may disagree."""

_ENTRY = struct.Struct(">QQ")
"""The number of a WAL file, and its synced length."""
_LOG_BYTES_LIMIT = 1 << 30
UNRECORDED_FILES_LIMIT = 1 << 12
"""Far more file numbers than RocksDB uses between two edits of the MANIFEST."""
_CHUNK_BYTES = 1 << 20


class SyncMarker:
    """Maintains ``SYNCED`` and ``LOG_LIST``. I/O errors are ignored, because the batch is already durable."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file: int | None = None
        self._tag = _ENTRY.pack(0, _read_tag(path))

    def record(self, number: int, size: int) -> None:
        """Record that the WAL file ``number`` is synced up to ``size``."""
        with suppress(OSError):
            if self._file is None:
                self._file = os.open(self._path / SYNCED, os.O_WRONLY | os.O_CREAT, 0o600)
                if os.fstat(self._file).st_size > 2 * _ENTRY.size:  # garbage from a power loss
                    os.ftruncate(self._file, 0)
            os.pwrite(self._file, _ENTRY.pack(number, size) + self._tag, 0)

    def record_logs(self, sizes: Mapping[int, int]) -> None:
        """Record the synced length of each WAL file that is needed."""
        self.close()  # ``record`` then creates ``SYNCED`` again if it was removed
        entries = b"".join(_ENTRY.pack(*log) for log in sorted(sizes.items()))
        with suppress(OSError):
            (self._path / LOG_LIST).write_bytes(entries + self._tag)

    def close(self) -> None:
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def __del__(self) -> None:
        self.close()


def read_synced_sizes(path: Path, next_file: int) -> dict[int, int]:
    """Return the known synced lengths by WAL number. ``next_file`` is from the MANIFEST."""
    synced, listed = (_read_entries(path / name, next_file) for name in (SYNCED, LOG_LIST))
    if synced and max(listed, default=None) != max(synced):  # another release has written since
        return synced
    return listed | synced


def read_oldest_listed_log(path: Path, next_file: int) -> int:
    """Return the number below which no WAL file was needed at the last rotation, or 0 if it is unknown."""
    return min(_read_entries(path / LOG_LIST, next_file), default=0)


def _read_entries(file: Path, next_file: int) -> dict[int, int]:
    try:
        entries: dict[int, int] = dict(_ENTRY.iter_unpack(file.read_bytes()))
    except (OSError, struct.error):  # the file is missing or incomplete
        return {}
    tag, own_tag = entries.pop(0, 0), _read_tag(file.parent)
    is_foreign = tag and own_tag and tag != own_tag
    is_plausible = all(
        number < next_file + UNRECORDED_FILES_LIMIT and size < _LOG_BYTES_LIMIT
        for number, size in entries.items()
    )
    return entries if is_plausible and not is_foreign else {}


def _read_tag(path: Path) -> int:
    """Return a hash of the unique ID that RocksDB gave the database, or 0 if that is unknown."""
    try:
        return zlib.crc32((path / IDENTITY).read_bytes())
    except OSError:
        return 0


# -- a clean close


def write_close_record(path: Path) -> None:
    """Write ``CLOSED``. Raises ``OSError``."""
    manifest = current_manifest(path)
    (path / CLOSED).write_text(_close_record(manifest, manifest.stat().st_size))


def was_closed_cleanly(path: Path) -> bool:
    """Return True if nothing has opened the database for writing since ``CLOSED`` was written."""
    try:
        record = (path / CLOSED).read_text()
        # A compaction that ends during the close may still have appended to the MANIFEST.
        return record == _close_record(current_manifest(path), int(record.split()[1]))
    except (OSError, ValueError, IndexError):
        return False


def _close_record(manifest: Path, size: int) -> str:
    """The checksum tells databases apart, such as one and its repaired copy, whose file names may match."""
    checksum = 0
    with manifest.open("rb") as file:
        while chunk := file.read(min(max(size - file.tell(), 0), _CHUNK_BYTES)):
            checksum = zlib.crc32(chunk, checksum)
        return f"{manifest.name} {file.tell()} {checksum:08x}\n"


# -- a data loss


def write_data_loss(path: Path, reason: str) -> None:
    """Write ``LOST_LOG`` durably. Raises ``OSError``."""
    with (path / LOST_LOG).open("wb") as file:
        file.write(reason.encode(errors="replace"))
        file.flush()
        sync_durably(file.fileno())
    sync_directory(path)


def read_data_loss(path: Path) -> str | None:
    """Return the reason in ``LOST_LOG``, or None if there is no such file."""
    try:
        reason = (path / LOST_LOG).read_bytes().decode().strip()
    except FileNotFoundError:
        return None
    except UnicodeDecodeError:
        reason = ""
    return reason if reason and reason.isprintable() else f"unknown damage{GAP_NOTE}"


def clear_data_loss(path: Path) -> None:
    with suppress(OSError):  # harmless: the next start takes another writer ID
        (path / LOST_LOG).unlink(missing_ok=True)
        sync_directory(path)
