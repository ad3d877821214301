"""What the errors of RocksDB mean. The library raises one class for all of them, so their text decides.

Most errors of a file system pass: missing permissions, too many open files, a stale mount, no space. RocksDB
takes no more writes after one (``db/error_handler.cc``: an IO error of a write or a flush is fatal), so the
database is opened again.

Two do not pass. After a failed sync the page cache may have dropped what it could not write, and a later sync
that succeeds proves nothing. After an EIO the disk itself is in doubt.
"""

from pathlib import Path

from kvgossip.errors import CorruptRowError, DamagedError, ReadFailedError, StoreError, StoreFullError

_SYNC_ERRORS = ("While fsync", "While fdatasync", "While sync_file_range", "While msync")


def is_no_space(reason: str) -> bool:
    return "No space left on device" in reason or "Disk quota exceeded" in reason


def is_fatal(reason: str) -> bool:
    """True if nothing that the disk says can be trusted until a restart."""
    return "Input/output error" in reason or any(sync in reason for sync in _SYNC_ERRORS)


def is_corruption(reason: str) -> bool:
    """True if a file has changed since it was written, or if ``CURRENT`` names one that does not exist."""
    return reason.startswith("Corruption") or ("No such file" in reason and "MANIFEST-" in reason)


def read_error(subject: str, reason: str) -> CorruptRowError:
    """The error for a read. A file that cannot be opened now says nothing about the rows in it."""
    is_transient = reason.startswith("IO error") and not is_fatal(reason) and "No such file" not in reason
    return (ReadFailedError if is_transient else CorruptRowError)(f"{subject} cannot be read: {reason}")


def open_error(path: Path, reason: str) -> StoreError:
    """The error for the operator: why the database in ``path`` cannot be opened."""
    if "lock hold by current process" in reason or "While lock file" in reason:
        return StoreError(f"{path} is in use by another process: stop that process, or use another directory")
    if is_no_space(reason):
        return StoreFullError(f"no space left for the database in {path}: free some and start again")
    if is_corruption(reason):
        return DamagedError(str(path), reason)
    remedy = "; the user of this process must own it" if "Permission denied" in reason else ""
    return StoreError(f"the data directory {path} cannot be used: {reason}{remedy}")
