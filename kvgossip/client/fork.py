"""Fork safety for the client's connections and threads.

Servers such as uWSGI fork in C, so ``os.register_at_fork`` hooks do not run. Every owner of a connection or a
thread therefore checks ``os.getpid()`` before using it. The hooks here only let a worker restart its threads
earlier.
"""

import _thread
import os
import sys
import threading
from collections.abc import Callable
from importlib import import_module
from types import BuiltinFunctionType, ModuleType
from typing import Any

_inherited: list[object] = []


class ForkDetector:
    """Lets exactly one thread of each forked process restart something, without using a lock."""

    def __init__(self) -> None:
        self.owner_pid = worker_pid()
        """The process that needs no restart. Comparing it with ``os.getpid()`` is a cheap first check."""
        self._claims: dict[int | None, object] = {}

    def run_once_if_forked(self, restart: Callable[[], None]) -> None:
        pid = worker_pid()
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


def must_defer_threads() -> bool:
    """Whether this process is not a running worker yet, and must leave no thread running until it is.

    * uWSGI's loader forks the workers. One that is forked while a thread holds the interpreter lock never
      gets that lock.
    * A gevent worker may patch the standard library after the fork. A thread that started earlier would be a
      native one that uses green locks, queues and sockets, and could block forever.
    """
    return _is_uwsgi_loader() or _awaits_gevent_patches()


def worker_pid() -> int | None:
    """Return the process ID, or None while threads must be deferred.

    The change from None counts as a fork, so a process that becomes a worker without one also starts its
    threads. That is a gevent worker after its patches, or uWSGI's loader if there is no master process.
    """
    return None if must_defer_threads() else os.getpid()


def call_after_fork(callback: Callable[[], None]) -> None:
    """Call ``callback`` when ``worker_pid`` changes, if the server runs hooks. It may be called twice."""

    def call_now_and_after_patches() -> None:
        callback()
        _call_after_gevent_patches(callback)

    _call_after_gevent_patches(callback)
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=call_now_and_after_patches)
    if _is_uwsgi_loader():
        uwsgi = sys.modules["uwsgi"]
        previous_hook = getattr(uwsgi, "post_fork_hook", None)

        def call_both() -> None:
            if (gevent := sys.modules.get("gevent")) is not None:
                gevent.reinit()  # uWSGI omits this, so a connection would wait for the parent's DNS threads
            call_now_and_after_patches()
            if previous_hook is not None:
                previous_hook()

        vars(uwsgi)["post_fork_hook"] = call_both


def _call_after_gevent_patches(callback: Callable[[], None]) -> None:
    if _awaits_gevent_patches():
        events = import_module("gevent.events")
        events.subscribers.append(
            lambda event: callback() if isinstance(event, events.GeventDidPatchAllEvent) else None
        )


def _is_uwsgi_loader() -> bool:
    """Whether this process loads an application for uWSGI, and forks workers from it afterwards."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "worker_id"):
        return False
    # Spoolers and mules are uWSGI's background processes. The fallback ``bool()`` returns False.
    is_spooler = getattr(uwsgi, "i_am_the_spooler", bool)()
    return uwsgi.worker_id() == 0 and uwsgi.mule_id() == 0 and not is_spooler


def _awaits_gevent_patches() -> bool:
    """Whether the server is about to patch this process. A wrong True would defer its threads forever."""
    if not isinstance(_thread.start_new_thread, BuiltinFunctionType):
        return False
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is not None and getattr(uwsgi, "loop", None) == b"gevent":
        return _will_uwsgi_patch(uwsgi)
    ggevent = sys.modules.get("gunicorn.workers.ggevent")
    return ggevent is not None and _will_gunicorn_patch(ggevent)


def _will_uwsgi_patch(uwsgi: ModuleType) -> bool:
    option = uwsgi.opt.get("gevent-monkey-patch", b"false")
    if isinstance(option, list):  # it was repeated, and the last one counts
        option = option[-1]
    if option is not True and option.lower() in (b"false", b"off", b"no", b"0"):
        return False
    # A worker's child inherits its number. The process ID is 0 until the worker's parent has recorded it.
    number: int = uwsgi.worker_id()
    return number > 0 and uwsgi.workers()[number - 1]["pid"] in (0, os.getpid())


def _will_gunicorn_patch(ggevent: ModuleType) -> bool:
    """Only the main thread's stack shows that gunicorn has forked a worker, and has yet to initialize it."""
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None and frame.f_code.co_name != "init_process":
        if frame.f_code.co_qualname == "Arbiter.spawn_worker":
            worker: Any = frame.f_locals.get("worker")
            has_standard_patches = getattr(type(worker), "patch", None) is ggevent.GeventWorker.patch
            return has_standard_patches and worker.ppid == os.getppid()
        frame = frame.f_back
    return False
