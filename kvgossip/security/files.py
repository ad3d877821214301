"""Small files that are replaced as a whole, and that only their owner may read when they are new.

Whoever reads one sees the old text or the new one, also after a power loss.
"""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from fcntl import LOCK_EX, flock
from pathlib import Path
from tempfile import mkstemp


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Let other commands wait that change the same file. Raises ``OSError`` if its folder is missing."""
    directory = os.open(_resolve_symlinks(path).parent, os.O_RDONLY)
    try:
        with suppress(OSError):  # some network file systems know no locks
            flock(directory, LOCK_EX)
        yield
    finally:
        os.close(directory)


def write_atomically(path: Path, data: bytes) -> None:
    """Replace the file as a whole, or make it, for its owner alone. It keeps its owner and mode.

    If root makes it, it belongs to the owner of its folder. Raises ``OSError``; then it is unchanged.
    """
    target = _resolve_symlinks(path)
    descriptor, temp_path = mkstemp(dir=target.parent, prefix=f".{target.name}.")  # for its owner alone
    try:
        with os.fdopen(descriptor, "wb") as file:
            _copy_ownership(descriptor, target)
            file.write(data)
            file.flush()
            os.fsync(descriptor)
        os.replace(temp_path, target)
    except BaseException:
        os.unlink(temp_path)
        raise
    with suppress(OSError):
        sync_directory(target.parent)


def sync_directory(directory: Path) -> None:
    """Make new file names in ``folder`` durable: a power loss may undo them before this."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _copy_ownership(descriptor: int, target: Path) -> None:
    """Give a draft the owner and the mode of the file that it replaces.

    If there is none, root gives it to the owner of the folder, who is probably the one that runs the node.
    """
    is_new = not target.exists()
    wanted, current = os.stat(target.parent if is_new else target), os.fstat(descriptor)
    if (wanted.st_uid, wanted.st_gid) != (current.st_uid, current.st_gid) and not (is_new and os.geteuid()):
        os.fchown(descriptor, wanted.st_uid, wanted.st_gid)
    if not is_new:
        os.fchmod(descriptor, wanted.st_mode & 0o7777)


def _resolve_symlinks(path: Path) -> Path:
    """The file behind links, which stay links."""
    return Path(os.path.realpath(path))


# MERGED: Notices that files were replaced, such as certificates that were renewed.
#
# What counts is the file behind a name, not the name: Kubernetes replaces the folder to which its links lead.

FileSignatures = tuple[tuple[int, int, int] | None, ...]


class WatchedFiles:
    """Some files, and how they were when they were last asked about."""

    def __init__(self, paths: Iterable[Path | None]) -> None:
        self._paths = tuple(path for path in paths if path is not None)
        self._signatures = self._read_signatures()

    def have_changed(self) -> bool:
        """True if one was replaced, written, made or deleted since the last call, or since the beginning."""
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


# MERGED: Line ends of text files. Some editors and spreadsheets on macOS still end a line with a lone CR.

_CARRIAGE_RETURNS = re.compile(rb"\r+\n?")


def replace_lone_cr(content: bytes) -> bytes:
    """``content`` with LF in place of each CR that ends a line by itself. CRLF stays."""
    return _CARRIAGE_RETURNS.sub(
        lambda run: run[0] if run[0].endswith(b"\n") else b"\n" * len(run[0]), content
    )
