"""Keeps a data directory private, and returns the files that root creates there to the node's user.

An operator runs ``repair``, ``restore``, ``rename`` or even ``serve`` with sudo. The store then creates files
that the service cannot open, also if the command fails. Changing their owner afterwards is preferred to
dropping privileges, because it also cures a directory that an earlier or killed command has left in that
state.

The directory's owner controls its contents. Links are therefore never followed, and only the database's own
files change hands.
"""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from kvgossip.store.directory.files import CURRENT, DATABASE, SUBDIRECTORIES, is_database_file, is_own_name


class Owner(NamedTuple):
    user: int
    group: int


def find_owner(path: Path) -> Owner | None:
    """Return the user who owns the database or else its directory. None unless root acts for another."""
    if os.geteuid():
        return None
    for file in (path / DATABASE, path / CURRENT, path):  # a volume may be root's, and writable for a group
        with suppress(OSError):
            status = file.stat()
            if status.st_uid:
                return Owner(status.st_uid, status.st_gid)
    return None


def hand_over(path: Path, owner: Owner | None) -> None:
    """Give root's database files in ``path`` to ``owner``. If that fails, the node's start names the file."""
    if owner is not None:
        with suppress(OSError), _open_directory(os.path.realpath(path)) as directory:
            _hand_over_files(directory, owner)
            for name in SUBDIRECTORIES:
                with suppress(OSError), _open_directory(name, directory) as subdirectory:
                    _hand_over_files(subdirectory, owner)
                    if not os.fstat(subdirectory).st_uid:
                        os.fchown(subdirectory, *owner)


@contextmanager
def keeping_owner(path: Path) -> Iterator[None]:
    """Hand over the files that the block creates. A new directory goes to the owner of its parent."""
    missing = [directory for directory in (path, *path.parents) if not os.path.lexists(directory)]
    owner = find_owner(missing[-1].parent if missing else path)
    try:
        yield
    finally:
        hand_over(path, owner)
        if owner is not None:
            for directory in missing:
                with suppress(OSError), _open_directory(str(directory)) as descriptor:
                    os.fchown(descriptor, *owner)


@contextmanager
def making_private(path: Path) -> Iterator[None]:
    """After the block, close the directory to other users.

    An existing database stays open to its group if all others are locked out, because only an operator's
    grant, as for a backup, gives that mode. A directory that is shared by design, such as ``/dev/shm`` or a
    volume that the node uses through its group, keeps its mode and only has private files.
    """
    is_new = not os.path.exists(path / DATABASE) or os.path.exists(path / CURRENT)
    yield
    with suppress(OSError):  # some file systems have no modes
        status = path.stat()
        is_shared = status.st_uid != (path / DATABASE).stat().st_uid or status.st_mode & stat.S_ISVTX
        if not is_shared and (is_new or status.st_mode & stat.S_IRWXO):
            path.chmod(stat.S_IMODE(status.st_mode) & ~0o077)
    with suppress(OSError):
        if path.stat().st_mode & stat.S_IRWXO:
            _make_files_private(path)


def _make_files_private(path: Path) -> None:
    """The group keeps its access, which Kubernetes grants for ``fsGroup``."""
    for name in filter(is_own_name, os.listdir(path)):
        with suppress(OSError, NotImplementedError):  # the latter if a link cannot be told from its target
            status = os.lstat(path / name)
            is_link = stat.S_ISLNK(status.st_mode) or (stat.S_ISREG(status.st_mode) and status.st_nlink > 1)
            if status.st_mode & stat.S_IRWXO and not is_link:
                os.chmod(path / name, stat.S_IMODE(status.st_mode) & ~stat.S_IRWXO, follow_symlinks=False)


def _hand_over_files(directory: int, owner: Owner) -> None:
    for name in filter(is_database_file, os.listdir(directory)):
        with suppress(OSError):
            # By name, because closing a descriptor of a file would release this process's locks on it.
            status = os.lstat(name, dir_fd=directory)
            if stat.S_ISREG(status.st_mode) and status.st_nlink == 1 and not status.st_uid:
                os.chown(name, *owner, dir_fd=directory, follow_symlinks=False)


@contextmanager
def _open_directory(name: str, parent: int | None = None) -> Iterator[int]:
    descriptor = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
