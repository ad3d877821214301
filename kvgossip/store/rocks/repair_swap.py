"""How a repaired database takes the place of a damaged one, inside the data directory.

The copy is in ``REPAIRED``, and the directory itself may be a mount point, so files are moved one by one:

    REPAIRED/COMPLETE    the copy is whole: replace the content of ``DAMAGED`` by the old files
    REPAIRED/SWAPPING    the old files have moved: move those of the copy up, and delete ``REPAIRED``

Each step can be repeated after a crash at any point. A copy without either mark is not whole, and the next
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
    """Mark the copy as whole. To be called when all its files are on the disk."""
    (path / REPAIRED / _COMPLETE).touch()
    sync_directory(path / REPAIRED)
    sync_directory(path)


def finish_swap(path: Path) -> None:
    """Replace the old files by a whole copy. Does nothing if there is none."""
    copy, damaged = path / REPAIRED, path / DAMAGED
    if (copy / _COMPLETE).exists():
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
    """Make new file names in the directory ``path`` durable: a power loss may undo them before this."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
