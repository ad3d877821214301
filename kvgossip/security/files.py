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
    folder = os.open(_real(path).parent, os.O_RDONLY)
    try:
        with suppress(OSError):  # some network file systems know no locks
            flock(folder, LOCK_EX)
        yield
    finally:
        os.close(folder)


def write_whole(path: Path, data: bytes) -> None:
    """Replace the file as a whole, or make it, for its owner alone. It keeps its owner and mode.

    If root makes it, it belongs to the owner of its folder. Raises ``OSError``; then it is unchanged.
    """
    real = _real(path)
    descriptor, draft = mkstemp(dir=real.parent, prefix=f".{real.name}.")  # for its owner alone
    try:
        with os.fdopen(descriptor, "wb") as file:
            _take_owner(descriptor, real)
            file.write(data)
            file.flush()
            os.fsync(descriptor)
        os.replace(draft, real)
    except BaseException:
        os.unlink(draft)
        raise
    with suppress(OSError):
        sync_folder(real.parent)


def sync_folder(folder: Path) -> None:
    """Make new file names in ``folder`` durable: a power loss may undo them before this."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _take_owner(descriptor: int, real: Path) -> None:
    """Give a draft the owner and the mode of the file that it replaces.

    If there is none, root gives it to the owner of the folder, who is probably the one that runs the node.
    """
    is_new = not real.exists()
    wanted, own = os.stat(real.parent if is_new else real), os.fstat(descriptor)
    if (wanted.st_uid, wanted.st_gid) != (own.st_uid, own.st_gid) and not (is_new and os.geteuid()):
        os.fchown(descriptor, wanted.st_uid, wanted.st_gid)
    if not is_new:
        os.fchmod(descriptor, wanted.st_mode & 0o7777)


def _real(path: Path) -> Path:
    """The file behind links, which stay links."""
    return Path(os.path.realpath(path))


# MERGED: Notices that files were replaced, such as certificates that were renewed.
#
# What counts is the file behind a name, not the name: Kubernetes replaces the folder to which its links lead.

Stamp = tuple[tuple[int, int, int] | None, ...]


class WatchedFiles:
    """Some files, and how they were when they were last asked about."""

    def __init__(self, paths: Iterable[Path | None]) -> None:
        self._paths = tuple(path for path in paths if path is not None)
        self._stamp = self._look()

    def have_changed(self) -> bool:
        """True if one was replaced, written, made or deleted since the last call, or since the beginning."""
        before, self._stamp = self._stamp, self._look()
        return self._stamp != before

    def _look(self) -> Stamp:
        return tuple(_stamp_of(path) for path in self._paths)


def _stamp_of(path: Path) -> tuple[int, int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns


# MERGED: Line ends of text files. Some editors and spreadsheets on macOS still end a line with a lone CR.

_CARRIAGE_RETURNS = re.compile(rb"\r+\n?")


def replace_lone_cr(content: bytes) -> bytes:
    """``content`` with LF in place of each CR that ends a line by itself. CRLF stays."""
    return _CARRIAGE_RETURNS.sub(
        lambda run: run[0] if run[0].endswith(b"\n") else b"\n" * len(run[0]), content
    )
