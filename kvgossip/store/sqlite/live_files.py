"""Guards the files of an open store against other processes, forked children and clean-up jobs.

A process can write to a removed file without an error, and a restart would then lack those commits. Before a
commit is acknowledged, the store therefore checks that its files still have their names. One ``stat`` of the
directory suffices, because removing or renaming a file changes its modification time. A file that is cut in
place is found by the full check, which runs with a commit after each ``CHECK_INTERVAL_S``.
"""

import fcntl
import os
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

from kvgossip.errors import StoreError
from kvgossip.store.directory.checks import in_use_error, lock_error
from kvgossip.store.sqlite.forks import no_fork

CHECK_INTERVAL_S = 0.02
_TIMESTAMP_STEP_NS = 2_000_000_000
"""A directory that has changed within this time can change again without a new modification time."""
_held: dict[tuple[int, int], LockedDirectory] = {}
"""By device and inode."""


class LockedDirectory:
    def __init__(self, path: Path) -> None:
        """Lock ``path``. Raises ``StoreError`` or ``OSError``."""
        self.on_fork: Callable[[], None] = lambda: None
        """Runs in a forked child."""
        self.is_inherited = False
        self._path = path
        self._name = os.fspath(path)
        self._checked: tuple[int, int] | None = None
        with no_fork:  # a child must know of the descriptor, or it would keep the lock
            self._lock(path)

    def is_unchanged(self) -> bool:
        """Return True if no name has changed since ``find_lost`` last found nothing."""
        try:
            status = os.stat(self._name)
        except OSError:
            return False
        return (status.st_ino, status.st_mtime_ns) == self._checked

    def find_lost(self, descriptors: Mapping[str, int]) -> dict[str, str]:
        """Return "removed" or "replaced" by the name of each lost file. The directory's name is empty."""
        self._checked, now_ns = None, time.time_ns()
        lost: dict[str, str] = {}
        directory = None
        for name, descriptor in {"": self._descriptor, **descriptors}.items():
            try:
                status = os.stat(f"{self._name}/{name}")
            except FileNotFoundError, NotADirectoryError:
                lost[name] = "removed"
            else:
                directory = directory or status
                if not os.path.samestat(status, os.fstat(descriptor)):
                    lost[name] = "replaced"
        if not lost and directory is not None and abs(now_ns - directory.st_mtime_ns) > _TIMESTAMP_STEP_NS:
            self._checked = (directory.st_ino, directory.st_mtime_ns)
        return lost

    def close(self) -> None:
        if _held.get(self._identity) is self:
            del _held[self._identity]
            with suppress(OSError):  # a child that was forked without Python's hooks still shares the lock
                fcntl.flock(self._descriptor, fcntl.LOCK_UN)
            os.close(self._descriptor)

    def _lock(self, path: Path) -> None:
        self._descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            status = os.fstat(self._descriptor)
            self._identity = (status.st_dev, status.st_ino)
            if (holder := _held.get(self._identity)) is not None:
                if holder.is_inherited:  # SQLite would reuse what it knew of the files at the fork
                    raise StoreError(
                        f"{path} was open when this process was forked: open it in a new process"
                    )
                raise in_use_error(path, is_this_process=True)
            try:
                fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError as error:
                raise lock_error(path, error) from None
        except BaseException:
            os.close(self._descriptor)
            raise
        _held[self._identity] = self

    def _leave_to_parent(self) -> None:
        if not self.is_inherited:
            self.is_inherited = True
            os.close(self._descriptor)
            self.on_fork()


def _after_fork() -> None:
    for directory in _held.values():
        directory._leave_to_parent()


os.register_at_fork(after_in_child=_after_fork)
