"""Replaces a damaged database with its repaired copy, in steps that survive a crash at any point.

The data directory may be a mount point and cannot be renamed, so files are moved individually. A marker file
records the phase:

    REPAIRED/COMPLETE    the copy is complete: move the damaged files to a new ``DAMAGED``
    REPAIRED/SWAPPING    the damaged files have moved: move the new ones up, and delete ``REPAIRED``

Each phase can be repeated. A copy with neither marker is incomplete, and the next repair deletes it. Releases
up to 0.16.0 took the same steps, so their interrupted repairs are finished here too.
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path

from kvgossip.store.directory.files import (
    CURRENT,
    DAMAGED,
    DATABASE,
    REPAIRED,
    database_files,
    is_old_file,
    sync_directory,
    unused_path,
)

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
    """Replace the damaged files with the completed copy in ``REPAIRED``, if there is one."""
    copy, damaged = path / REPAIRED, path / DAMAGED
    if (copy / _COMPLETE).exists():
        # The main file moves first. While it is still in place, anything in DAMAGED is left over from an
        # earlier repair, and may be the only copy of the rows that it dropped.
        main = next((name for name in (DATABASE, CURRENT) if (path / name).exists()), None)
        if main is not None:
            with suppress(OSError):  # an interrupted swap may have left it empty
                damaged.rmdir()
            if os.path.lexists(damaged):
                damaged.rename(unused_path(damaged))
        damaged.mkdir(mode=0o700, exist_ok=True)
        if main is not None:
            (path / main).rename(damaged / main)
        for file in database_files(path):
            if (damaged / CURRENT).exists() or not is_old_file(file.name):  # or else it is the user's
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
