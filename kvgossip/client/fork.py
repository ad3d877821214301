"""Fork safety for the client's connections and threads.

Servers such as uWSGI fork in C, so ``os.register_at_fork`` hooks do not run. Every owner of a connection or a
thread therefore checks ``os.getpid()`` before using it. The hooks here only let a worker restart its threads
earlier.
"""

import _thread
import os
import sys
from collections.abc import Callable
from importlib import import_module
from types import BuiltinFunctionType

_inherited: list[object] = []


class ForkDetector:
    """Lets exactly one thread of each forked process restart something, without using a lock."""

    def __init__(self) -> None:
        self.owner_pid = _worker_pid()
        """The process that needs no restart. Comparing it with ``os.getpid()`` is a cheap first check."""
        self._claims: dict[int | None, object] = {}

    def run_once_if_forked(self, restart: Callable[[], None]) -> None:
        pid = _worker_pid()
        if pid == self.owner_pid:
            return
        # Several threads may notice the fork. ``setdefault`` is atomic, so only one of them stores its claim.
        claim = object()
        if self._claims.setdefault(pid, claim) is claim:
            restart()
            self.owner_pid = pid
            self._claims = {pid: claim}


def never_close(resource: object) -> None:
    """Keep a resource of the parent process from ever being closed or finalized in this one.

    Closing it could end the parent's TLS session, change the parent's event loop, or wait for a lock whose
    owner did not survive the fork.
    """
    _inherited.append(resource)


def is_uwsgi_loader() -> bool:
    """Whether this process loads an application for uWSGI, and forks workers from it afterwards.

    Such a process must run no thread: a worker that is forked while the thread holds the interpreter lock
    never gets that lock.
    """
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "worker_id"):
        return False
    # Spoolers and mules are uWSGI's background processes. The fallback ``bool()`` returns False.
    is_spooler = getattr(uwsgi, "i_am_the_spooler", bool)()
    return uwsgi.worker_id() == 0 and uwsgi.mule_id() == 0 and not is_spooler


def call_after_fork(callback: Callable[[], None]) -> None:
    """Call ``callback`` in child processes, if the server runs fork hooks. It may be called twice.

    A worker that is about to apply gevent's patches calls it after them. A thread that started earlier would
    be a native one that uses green locks, queues and sockets, and could block forever.
    """

    def call_when_safe() -> None:
        if _awaits_gevent_patches():
            events = import_module("gevent.events")
            events.subscribers.append(
                lambda event: callback() if isinstance(event, events.GeventDidPatchAllEvent) else None
            )
        else:
            callback()

    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=call_when_safe)
    if is_uwsgi_loader():
        uwsgi = sys.modules["uwsgi"]
        previous_hook = getattr(uwsgi, "post_fork_hook", None)

        def call_both() -> None:
            call_when_safe()
            if previous_hook is not None:
                previous_hook()

        vars(uwsgi)["post_fork_hook"] = call_both


def _awaits_gevent_patches() -> bool:
    """Whether this is a worker that still has native threads, and whose server will patch it."""
    if not isinstance(_thread.start_new_thread, BuiltinFunctionType):
        return False
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is not None and "gevent-monkey-patch" in getattr(uwsgi, "opt", ()):
        return bool(uwsgi.worker_id())  # spoolers and mules are not patched
    return "gunicorn.workers.ggevent" in sys.modules


def _worker_pid() -> int | None:
    """Return the process ID, or None in uWSGI's loader, which is not a worker yet.

    Without a master process, the loader becomes the first worker and keeps its ID. The change from None makes
    that count as a fork, so this worker also starts its threads.
    """
    return None if is_uwsgi_loader() else os.getpid()
