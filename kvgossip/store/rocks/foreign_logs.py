"""Protects files such as ``20270103.log``, which RocksDB would mistake for a WAL and delete.

RocksDB claims every file whose name is a number followed by ``.log``, so a foreign one must be renamed. Its
content alone does not identify it, because a power loss can leave anything in a real WAL, including text. A
file is renamed only if it cannot be a WAL that recovery needs:

* RocksDB would not write its name, because it pads numbers to six digits and no further.
* It is this process's stdout or stderr.
* Its number is far beyond those that the database has allocated, and it does not begin with a valid record.
* It holds text, and its number is below that of the oldest WAL that is needed.

Any other text file is copied, unless the markers list it as a WAL. Recovery then treats it as a damaged one.

Sources: RocksDB's ``file/filename.cc``, ``db/log_format.h`` and ``DBImpl::PurgeObsoleteFiles``.
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from shutil import copy2

from kvgossip.store.rocks.files import log_files, sync_directory, unused_path
from kvgossip.store.rocks.log_format import read_records
from kvgossip.store.rocks.manifest import Manifest, read_manifest
from kvgossip.store.rocks.markers import UNRECORDED_FILES_LIMIT, read_oldest_listed_log, read_synced_sizes
from kvgossip.store.rocks.tails import ForeignLog, ReportTail, ignore_tail

_NUMBERED_FILE = re.compile(r"(?:MANIFEST|OPTIONS)-(\d+)|(\d+)\.sst")
_TEXT = re.compile(r"[^\x00-\x06]+")
"""No intact WAL matches this, because its seventh byte is the record type 1 or 2."""
_SAMPLE_CHARS = 4_096


def set_aside_foreign_logs(path: Path, report: ReportTail = ignore_tail, *, is_closing: bool = False) -> None:
    """Keep foreign logs as ``NAME.log.txt``. The directory must be locked. Raises ``OSError``.

    A close deletes only files with low numbers, so it leaves the others for the next start to report.
    """
    matches = filter(None, map(_NUMBERED_FILE.fullmatch, os.listdir(path)))
    highest = max((int(match[1] or match[2]) for match in matches), default=0)
    suspects = [log for log in log_files(path) if looks_foreign(log, highest)]
    if not suspects:
        return
    try:
        manifest = read_manifest(path)
    except FileNotFoundError:  # RocksDB reports that
        manifest = Manifest()
    highest = max(highest, manifest.next_file)
    synced = read_synced_sizes(path, highest)
    oldest = max(manifest.oldest_log, read_oldest_listed_log(path, highest))
    for log in suspects:
        number, kept = int(log.stem), unused_path(log, ".txt")
        if is_closing and number >= highest + UNRECORDED_FILES_LIMIT:
            continue
        is_unlisted_text = number not in synced and _is_text(log)
        if _cannot_be_wal(log, highest) or (is_unlisted_text and number < oldest):
            log.rename(kept)
        elif is_unlisted_text:
            try:
                copy2(log, kept)
            except OSError:  # a full disk must not stop the recovery of what may be a real WAL
                continue
        else:
            continue
        sync_directory(path)
        report(ForeignLog(log, kept))


def looks_foreign(log: Path, recent_number: int) -> bool:
    """Return True if ``log`` is no intact WAL of a database that has recently allocated ``recent_number``."""
    try:
        return _cannot_be_wal(log, recent_number) or _is_text(log)
    except OSError:  # RocksDB has deleted the file, or will report the error
        return False


def _cannot_be_wal(log: Path, recent_number: int) -> bool:
    number = int(log.stem)
    if log.stem != f"{number:06}" or _is_own_output(log):
        return True
    if number < recent_number + UNRECORDED_FILES_LIMIT:
        return False
    is_readable = log.is_file() and os.access(log, os.R_OK)
    return not is_readable or next(read_records(log, verify_from=0), None) is None


def _is_own_output(log: Path) -> bool:
    for descriptor in (1, 2):
        with suppress(OSError):
            # RocksDB may have reused a closed descriptor, but its files are never inheritable.
            if os.get_inheritable(descriptor) and os.path.samestat(os.fstat(descriptor), log.stat()):
                return True
    return False


def _is_text(log: Path) -> bool:
    try:
        with log.open(encoding="utf-8") as file:
            return _TEXT.fullmatch(file.read(_SAMPLE_CHARS)) is not None
    except (OSError, UnicodeDecodeError):
        return False
