"""Lets ``os.fork`` wait until no thread is inside SQLite.

SQLite runs without the GIL, and has global mutexes. A child that inherits a locked one hangs in its own first
use of ``sqlite3``. A thread may therefore call SQLite only while it holds a lock of a database, or else
``no_fork``, and a fork takes all of them. It does not wait for a holder that has stopped making progress,
because that one is waiting for the disk, and SQLite holds no global mutex then.
"""

import os
from _thread import LockType, RLock
from collections.abc import Callable
from contextlib import ExitStack
from threading import get_ident
from typing import Protocol
from weakref import WeakSet

STALL_S = 3.0


class Guarded(Protocol):
    lock: LockType
    statement_lock: RLock

    def progress(self) -> object:
        """Return a value that changes while the holder of ``statement_lock`` is working."""

    def abandon(self) -> None: ...


no_fork = RLock()
"""Covers connections that belong to no open database. Never take it under a database's lock."""
databases: WeakSet[Guarded] = WeakSet()
"""Guarded by ``no_fork``."""
_held: dict[int, ExitStack] = {}
"""The locks that each forking thread has taken."""


def _before_fork() -> None:
    def take(lock: LockType | RLock, progress: Callable[[], object] = lambda: None) -> None:
        before = progress()
        while not lock.acquire(timeout=STALL_S):
            if before == (before := progress()):
                return
        held.callback(lock.release)

    held = _held[get_ident()] = ExitStack()
    take(no_fork)
    for database in [*databases]:
        take(database.statement_lock, database.progress)
        take(database.lock)


def _in_parent() -> None:
    _held.pop(get_ident(), ExitStack()).close()


def _in_child() -> None:
    _held.clear()
    no_fork._at_fork_reinit()  # type: ignore[attr-defined]
    for database in databases:
        database.abandon()
    databases.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_in_parent, after_in_child=_in_child)
