"""Classifies RocksDB errors by their message, because rocksdict raises one class for all of them.

Most file system errors are transient: missing permissions, too many open files, a stale mount, a full disk.
RocksDB still stops accepting writes after any I/O error in a write or flush (``db/error_handler.cc``), so the
store reopens the database.

Two errors are fatal. After a failed sync, the kernel may have dropped the unwritten pages, so a later
successful sync proves nothing. After an EIO, the disk itself is suspect.
"""

import errno
import os
from pathlib import Path

from kvgossip.errors import CorruptRowError, DamagedError, ReadFailedError, StoreError, StoreFullError

_SYNC_ERRORS = ("While fsync", "While fdatasync", "While sync_file_range", "While msync")
_LOCK_HELD = (errno.EAGAIN, errno.EACCES)
"""The errors with which fcntl(2) reports a conflicting lock."""
_NO_LOCKS = (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP, errno.EINVAL)


def is_no_space(reason: str) -> bool:
    return "No space left on device" in reason or "Disk quota exceeded" in reason


def is_fatal(reason: str) -> bool:
    """Return True if the disk cannot be trusted until the node restarts."""
    return "Input/output error" in reason or any(sync in reason for sync in _SYNC_ERRORS)


def is_corruption(reason: str) -> bool:
    """Return True if a file is corrupt, or if ``CURRENT`` refers to a missing MANIFEST."""
    return reason.startswith("Corruption") or ("No such file" in reason and "MANIFEST-" in reason)


def read_error(subject: str, reason: str) -> CorruptRowError:
    """Build the error for a failed read.

    A transient I/O error gives the subclass ``ReadFailedError``, which means that the row may be intact.
    """
    is_transient = reason.startswith("IO error") and not is_fatal(reason) and "No such file" not in reason
    return (ReadFailedError if is_transient else CorruptRowError)(f"{subject} cannot be read: {reason}")


def open_error(path: Path, reason: str) -> StoreError:
    """Build an error that tells the operator why the database in ``path`` cannot be opened."""
    if "lock hold by current process" in reason:
        return in_use_error(path, is_this_process=True)
    if "While lock file" in reason:
        return _lock_error(path, reason.rpartition(": ")[2])
    if is_no_space(reason):
        return StoreFullError(f"no space left for the database in {path}: free some and start again")
    if is_corruption(reason):
        return DamagedError(str(path), reason)
    remedy = "; the user of this process must own it" if "Permission denied" in reason else ""
    return StoreError(f"the data directory {path} cannot be used: {reason}{remedy}")


def in_use_error(path: Path, *, is_this_process: bool) -> StoreError:
    user = "node in this process: stop it" if is_this_process else "process: stop that process"
    return StoreError(f"{path} is in use by another {user}, or use another directory")


def _lock_error(path: Path, cause: str) -> StoreError:
    """``cause`` is the C library's message for the error."""
    if cause in map(os.strerror, _LOCK_HELD):
        return in_use_error(path, is_this_process=False)
    if cause in map(os.strerror, _NO_LOCKS):
        return StoreError(
            f"{path} cannot be locked, because its file system offers no locks ({cause}): use a local disk,"
            " or on NFS, start the lock daemon"
        )
    return StoreError(f"{path} cannot be locked: {cause}")
