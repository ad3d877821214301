"""Crash-safe replacement of a corrupt database with its repaired copy.

The copy is in the subdirectory ``REPAIRED``. The data directory may be a mount point and cannot be renamed,
so files are moved individually. A marker file records the phase:

    REPAIRED/COMPLETE    the copy is complete: clear ``DAMAGED`` and move the old files there
    REPAIRED/SWAPPING    the old files have moved: move the new ones up, and delete ``REPAIRED``

Each phase can be repeated after a crash at any point. A copy with neither marker is incomplete, and the next
repair deletes it.
"""

import os
import shutil
from pathlib import Path

from kvgossip.store.rocks.files import DAMAGED, REPAIRED, database_files

_COMPLETE = "COMPLETE"
_SWAPPING = "SWAPPING"


def begin_copy(path: Path) -> Path:
    """Make an empty directory for the copy, and return it."""
    copy = path / REPAIRED
    shutil.rmtree(copy, ignore_errors=True)
    copy.mkdir(mode=0o700)
    return copy


def mark_complete(path: Path) -> None:
    """Mark the copy as complete. All its files must already be durable."""
    (path / REPAIRED / _COMPLETE).touch()
    sync_directory(path / REPAIRED)
    sync_directory(path)


def finish_swap(path: Path) -> None:
    """Replace the old files with the completed copy, if there is one."""
    copy, damaged = path / REPAIRED, path / DAMAGED
    if (copy / _COMPLETE).exists():
        # RocksDB's CURRENT file moves first. While it is still in place, anything in DAMAGED is left over
        # from an earlier repair and can be deleted.
        if not damaged.exists() or (path / "CURRENT").exists():
            shutil.rmtree(damaged, ignore_errors=True)
            damaged.mkdir(mode=0o700)
            (path / "CURRENT").rename(damaged / "CURRENT")  # from here on DAMAGED belongs to this repair
        for file in database_files(path):
            file.rename(damaged / file.name)
        sync_directory(damaged)
        sync_directory(path)
        (copy / _COMPLETE).rename(copy / _SWAPPING)
        sync_directory(copy)
    if (copy / _SWAPPING).exists():
        for file in database_files(copy):
            file.rename(path / file.name)
        sync_directory(path)
        shutil.rmtree(copy)
        sync_directory(path)


def sync_directory(path: Path) -> None:
    """Fsync the directory ``path``, so that new or renamed files survive a power loss."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
