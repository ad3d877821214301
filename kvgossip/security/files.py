"""File handling for secrets, accounts and certificates: atomic writes and change detection.

After an atomic write, readers see either the old content or the new, even across a power loss. New files are
readable only by their owner.

Change detection follows symlinks, because Kubernetes updates a mounted secret by replacing the directory to
which its links point.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from fcntl import LOCK_EX, flock
from pathlib import Path
from tempfile import mkstemp

from kvgossip.durable_sync import sync_durably


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Lock out other commands that edit ``path``. Raises ``OSError`` if its directory cannot be written.

    The lock is on a temporary file next to ``path``. An edit replaces ``path`` itself, and the directory may
    be a data directory, which its node keeps locked.
    """
    target = _resolve_symlinks(path)
    lock = target.parent / f".{target.name}.lock"
    while True:
        descriptor = os.open(lock, os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW, 0o644)
        try:
            with suppress(OSError):  # some network file systems do not support locks
                flock(descriptor, LOCK_EX)
            if _is_file_at(descriptor, lock):  # otherwise the previous holder has removed it
                try:
                    yield
                finally:
                    with suppress(OSError):
                        lock.unlink()
                return
        finally:
            os.close(descriptor)


def _is_file_at(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), os.stat(path))
    except FileNotFoundError:
        return False


def write_atomically(path: Path, data: bytes) -> None:
    """Replace a file atomically, keeping its owner and mode, or create it with mode 0600.

    A file created by root is assigned to the directory's owner. Raises ``OSError`` with the file unchanged.
    """
    target = _resolve_symlinks(path)
    descriptor, temp_path = mkstemp(dir=target.parent, prefix=f".{target.name}.")  # mode 0600
    try:
        with os.fdopen(descriptor, "wb") as file:
            _copy_ownership(descriptor, target)
            file.write(data)
            file.flush()
            sync_durably(descriptor)
        os.replace(temp_path, target)
    except BaseException:
        os.unlink(temp_path)
        raise
    with suppress(OSError):
        sync_directory(target.parent)


def create_private_directory(path: Path) -> None:
    """Create a missing directory durably. Root assigns it to the parent's owner. Raises ``OSError``."""
    if path.exists():
        return
    path.mkdir(mode=0o700, exist_ok=True)
    if not os.geteuid():
        owner = path.parent.stat()
        os.chown(path, owner.st_uid, owner.st_gid)
    sync_directory(path.parent)


def sync_directory(directory: Path) -> None:
    """Fsync a directory, so that created and renamed files survive a power loss."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        sync_durably(descriptor)
    finally:
        os.close(descriptor)


def _copy_ownership(descriptor: int, target: Path) -> None:
    """Give a temporary file the owner and mode of the file that it will replace.

    If there is none, root assigns it to the directory's owner, who probably runs the node.
    """
    is_new = not target.exists()
    wanted, current = os.stat(target.parent if is_new else target), os.fstat(descriptor)
    if (wanted.st_uid, wanted.st_gid) != (current.st_uid, current.st_gid) and not (is_new and os.geteuid()):
        os.fchown(descriptor, wanted.st_uid, wanted.st_gid)
    if not is_new:
        os.fchmod(descriptor, wanted.st_mode & 0o7777)


def _resolve_symlinks(path: Path) -> Path:
    """Return the final target of ``path``, so that a write does not replace a symlink."""
    return Path(os.path.realpath(path))


type FileSignatures = tuple[tuple[int, int, int] | None, ...]


class WatchedFiles:
    """Detects changes to a set of files by polling their inode, size and modification time."""

    def __init__(self, paths: Iterable[Path | None]) -> None:
        self._paths = tuple(path for path in paths if path is not None)
        self._signatures = self._read_signatures()

    def have_changed(self) -> bool:
        """Return True if any file was created, modified, replaced or deleted since the last check."""
        previous, self._signatures = self._signatures, self._read_signatures()
        return self._signatures != previous

    def _read_signatures(self) -> FileSignatures:
        return tuple(_signature_of(path) for path in self._paths)


def _signature_of(path: Path) -> tuple[int, int, int] | None:
    try:
        info = os.stat(path)
    except OSError:
        return None
    return info.st_ino, info.st_size, info.st_mtime_ns
