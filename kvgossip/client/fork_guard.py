"""Keeps a forked process from inheriting a lock that one of the client's threads holds.

Only the forking thread survives a fork, so a lock that another thread holds stays locked in the child. The
client's own locks are replaced there, but those of other code cannot be. Two rules cover them:

* A background thread imports nothing, because a module is locked while it is imported. Whoever starts such
  a thread first calls ``preload_modules``.
* A call that takes such a lock runs in a ``ForkGuard`` block. That means the resolver, OpenSSL, log handlers
  and their streams, and the application's callbacks. ``os.fork`` waits for these blocks to end.

Threads wait for each other by polling, so that signal handlers and green threads can use the guard too.
A fork in C runs no hooks and does not wait, which is why followers leave no thread in uWSGI's loader.
"""

import os
from _thread import get_native_id
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from importlib import import_module
from time import monotonic, sleep

BLOCK_TIMEOUT_S = 1.0
"""A fork does not wait for a block that is older than this, which is probably waiting for the network."""
POLL_INTERVAL_S = 0.001
_LAZY_MODULES = (
    *("base64", "ctypes", "tempfile"),  # the client imports these late, so that the CLI starts faster
    *("ast", "tokenize", "unicodedata", "_colorize", "_suggestions"),  # for logging a traceback
    "encodings.punycode",  # for host names that are not ASCII
    *(f"encodings.utf_{name}" for name in ("8_sig", "16", "16_be", "16_le", "32", "32_be", "32_le")),  # JSON
)

_blocks: dict[ForkGuard, tuple[int, float]] = {}
"""The native thread and the deadline of each running block."""
_forking_threads: set[int] = set()


class ForkGuard:
    """A ``with`` block during which no other thread forks, unless it takes over ``BLOCK_TIMEOUT_S``."""

    def __enter__(self) -> None:
        thread = get_native_id()
        # The block is announced before the check, and a fork likewise, so one of them sees the other.
        _blocks[self] = thread, monotonic() + BLOCK_TIMEOUT_S
        if _forking_threads and thread not in _forking_threads:
            self._wait_for_forks(thread)

    def __exit__(self, *_: object) -> None:
        _blocks.pop(self, None)

    def _wait_for_forks(self, thread: int) -> None:
        if sum(owner == thread for owner, _ in _blocks.copy().values()) > 1:
            return  # the fork is waiting for the enclosing block
        # The limit matters if another fork hook needs a lock that the caller holds.
        deadline_s = monotonic() + 2 * BLOCK_TIMEOUT_S
        while _forking_threads and monotonic() < deadline_s:
            _blocks.pop(self, None)
            sleep(POLL_INTERVAL_S)
            _blocks[self] = thread, monotonic() + BLOCK_TIMEOUT_S


def guarded[A, T](function: Callable[[A], T]) -> Callable[[A], T]:
    """Wrap ``function``, so that each call is a ``ForkGuard`` block."""

    def call(argument: A) -> T:
        with ForkGuard():
            return function(argument)

    return call


@cache
def preload_modules() -> None:
    """Import the modules that a background thread would otherwise import on first use."""
    for name in _LAZY_MODULES:
        with suppress(ImportError):  # ctypes is optional, and the private modules depend on the version
            import_module(name)


def register_guard_hooks() -> None:
    """Make forks wait for the blocks. Call this again after importing a library that blocks will use.

    ``logging`` and ``concurrent.futures`` take their locks in fork hooks of their own, after which a block
    that needs them could not end. The hook that was registered last runs first.
    """
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_wait_for_blocks)


def _wait_for_blocks() -> None:
    thread = get_native_id()
    _forking_threads.add(thread)
    while any(owner != thread and monotonic() < until_s for owner, until_s in _blocks.copy().values()):
        sleep(POLL_INTERVAL_S)


def _end_fork() -> None:
    _forking_threads.discard(get_native_id())


def _forget_threads() -> None:
    _forking_threads.clear()
    _blocks.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_parent=_end_fork, after_in_child=_forget_threads)
register_guard_hooks()
