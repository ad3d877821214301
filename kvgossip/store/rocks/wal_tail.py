"""What a power loss leaves at the end of the log, told apart from the loss of an acknowledged batch.

A batch is written after the one before it was synced. So a power loss can damage the last record only. It
may be cut short, be zeros, or lack some of its pages, and nobody was told that it was stored. Such a record
is cut off without a word. Damage is told as a loss in two cases:

* Another record begins behind the damage. So the damaged one had been synced.
* The file ``SYNCED`` says so. It names the log, and how much of it was synced when the last batch was
  acknowledged. It has no sync of its own, so after a power loss it may say too little, and never too much.
  After a crash of the process alone it is exact.

A directory of an earlier release has no such file, and the first rule decides alone. Only a start that
computes all digests anew writes several batches before a sync. A power loss then may be told without need.
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from struct import Struct, error

from kvgossip.store.rocks.files import SYNCED, log_files
from kvgossip.store.rocks.record_headers import find_last_record, is_valid_fragment

_RECORD = Struct(">QQ")
_FIRST_FRAGMENT = re.compile(rb"(?=[\1\2].{5}\0\0\0.{3}\0[\0-\x1f])", re.DOTALL)
"""The type of a first fragment, and the start of a batch behind it: its sequence (8 bytes, little-endian),
the number of its rows (4), and the type of the first one."""
_TYPE_OFFSET = 6


class SyncMarker:
    """Writes ``SYNCED``. An error of the disk is not one of the batch, which is stored already."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._log: Path | None = None
        self._size = -1
        self._file: int | None = None

    def measure(self) -> bytes | None:
        """Where the log ends now; None if it cannot be found out. To be called before a sync.

        Each batch makes the log longer. If the last one has not grown, RocksDB has begun another one.
        """
        try:
            size = -1 if self._log is None else os.stat(self._log).st_size
        except OSError:  # RocksDB needs it no longer
            size = -1
        try:
            if self._log is None or size <= self._size:
                self._log = log_files(self._path)[-1]
                size = os.stat(self._log).st_size
        except (OSError, IndexError):
            self._log = None
            return None
        self._size = size
        return _RECORD.pack(_log_number(self._log), size)

    def record(self, end: bytes | None) -> None:
        """The log is synced up to ``end``, as ``measure`` found it."""
        if end is None:
            return
        with suppress(OSError):
            if self._file is None:
                self._file = os.open(self._path / SYNCED, os.O_WRONLY | os.O_CREAT, 0o600)
            os.pwrite(self._file, end, 0)

    def close(self) -> None:
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def __del__(self) -> None:
        self.close()


def find_lost_tail(path: Path) -> str | None:
    """Why the log in ``path`` is shorter than what was synced; None if it is not, or if nobody knows."""
    for log in log_files(path):
        synced, size = _synced_bytes(log), log.stat().st_size
        if size < synced:
            return f"{log.name} has {size:,} bytes, but {synced:,} had been synced"
    return None


def truncate_torn_record(path: Path) -> bool:
    """Cut the last record off the log if damage in it loses nothing. True if that was done.

    Whoever calls this knows that there is damage. It may also be in an earlier record.
    """
    log = next((log for log in reversed(log_files(path)) if log.stat().st_size), None)
    if log is None:
        return False
    data = log.read_bytes()
    begin = find_last_record(data)
    if begin < _synced_bytes(log) or _has_record_after(data, begin + 1):
        return False
    os.truncate(log, begin)
    return True


def _synced_bytes(log: Path) -> int:
    """How much of a log is known to have been synced."""
    try:
        number, size = _RECORD.unpack((log.parent / SYNCED).read_bytes())
    except (OSError, error):  # there is none, or it is not whole
        return 0
    if number == _log_number(log):
        return int(size)
    return log.stat().st_size if number > _log_number(log) else 0


def _has_record_after(data: bytes, start: int) -> bool:
    """True if a whole first fragment lies anywhere from ``start`` on."""
    candidates = _FIRST_FRAGMENT.finditer(data, start + _TYPE_OFFSET)
    return any(is_valid_fragment(data, match.start() - _TYPE_OFFSET) for match in candidates)


def _log_number(log: Path) -> int:
    return int(log.stem)
