"""Checks that a directory holds our database or none, and explains why one cannot be used."""

import errno
import os
import stat
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from kvgossip.errors import DirectoryInUseError, StoreError, StoreFullError
from kvgossip.store.directory.files import (
    CONVERTING,
    CURRENT,
    DATABASE,
    DEFAULT_PARENT,
    RESTORING,
    find_foreign,
    sync_directory,
)
from kvgossip.store.directory.swap import finish_swap

_ROLLBACK = f"{DATABASE}-journal"
_NO_LOCKS = (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP, errno.EINVAL)


def check_directory(path: Path) -> None:
    """Create ``path`` if needed, and finish any interrupted repair. Raises ``StoreError``.

    A directory that contains a database is accepted, whatever else is in it. Any other directory must be
    empty, apart from common stray files, so that a mistyped ``--data-dir`` cannot mix database files with
    unrelated ones.
    """
    try:
        if not path.exists():
            _create_directory(path)
        finish_swap(path)
        names = os.listdir(path)
    except OSError as error:
        raise open_error(path, error) from None
    if not has_database(path) and (foreign := find_foreign(names)) is not None:
        raise StoreError(
            f"{path} is not a kvgossip data directory, because it holds {foreign!r}: use an empty directory"
        )


def check_not_restoring(path: Path) -> None:
    """Raise ``StoreError`` if a restore into ``path`` is running or was killed."""
    if os.path.exists(path / RESTORING):
        raise StoreError(f"{path} is from an unfinished restore: delete it, and restore again")


def check_engine_files(path: Path, names: Collection[str]) -> None:
    """Refuse files that could change after they were verified. Raises ``StoreError`` or ``OSError``.

    A linked file can be written under its other name, and SQLite would look for its WAL beside the target.
    """
    for file in sorted(path / name for name in os.listdir(path) if name in names or name == _ROLLBACK):
        status = file.lstat()
        if stat.S_ISLNK(status.st_mode) or (stat.S_ISREG(status.st_mode) and status.st_nlink > 1):
            raise StoreError(
                f"{file} is a {'symbolic' if file.is_symlink() else 'hard'} link, but a node cannot share"
                " its files: replace each link with a copy, or delete the other names of a hard link. To keep"
                " the data elsewhere, link the directory"
            )
        if file.name == _ROLLBACK and status.st_size:  # SQLite would roll it back
            raise StoreError(f"{file} is from another program: end that program, and remove the file")


def has_database(path: Path) -> bool:
    """Return True if ``path`` contains a database, old or new. Raises ``StoreError`` if it is unreadable."""
    for name in (DATABASE, CURRENT, f"{CONVERTING}/{CURRENT}"):  # the last marks a committed conversion
        try:
            os.stat(path / name)
        except FileNotFoundError, NotADirectoryError:
            continue
        except OSError as error:
            raise open_error(path, error) from None
        return True
    return False


def open_error(path: Path, error: OSError) -> StoreError:
    """Build an error that tells the operator why the database in ``path`` cannot be opened."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return StoreFullError(f"no space left for the database in {path}: free some and start again")
    is_inside = error.filename is not None and Path(str(error.filename)).parent == path
    file = f"{error.filename}: " if is_inside and os.path.lexists(error.filename) else ""
    remedy = "; the user of this process must own it" if error.errno == errno.EACCES else ""
    return StoreError(f"the data directory {path} cannot be used: {file}{error.strerror or error}{remedy}")


def in_use_error(path: Path, *, is_this_process: bool) -> StoreError:
    user = "node in this process: stop it" if is_this_process else "process: stop that process"
    return DirectoryInUseError(f"{path} is in use by another {user}, or use another directory")


def lock_error(path: Path, error: OSError) -> StoreError:
    """Explain why ``flock`` or ``lockf`` has failed."""
    if error.errno in (errno.EAGAIN, errno.EACCES):
        return in_use_error(path, is_this_process=False)
    if error.errno in _NO_LOCKS:
        return StoreError(
            f"{path} cannot be locked, because its file system offers no locks ({error.strerror}): use a"
            " local disk, or on NFS, start the lock daemon"
        )
    return StoreError(f"{path} cannot be locked: {error.strerror}")


def _create_directory(path: Path) -> None:
    """Create ``path`` and its parents durably. The default parent is private too, and git ignores it."""
    missing = [directory for directory in (path, *path.parents) if not directory.exists()]
    if path.parent.name == DEFAULT_PARENT:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with suppress(FileExistsError), (path.parent / ".gitignore").open("x") as file:
            file.write("*\n")
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    for directory in missing:
        sync_directory(directory.parent)
