"""Host name lookups with a timeout.

If DNS does not respond, ``getaddrinfo`` blocks for several attempts of 5 s each and cannot be canceled. It
therefore runs in a thread that all callers for one node share, and that neither the interpreter nor an event
loop waits for at exit.

Every new connection looks its host up. If that is slow, it uses the result of the previous lookup, even one
that arrived after its timeout. DNS that is slower than the timeout thus fails only the first requests.

A signal handler may use the client, and a process may fork, at any point. So callers share no lock, and
threads come from ``_thread``, because ``threading`` takes locks of its own.
"""

import _thread
import encodings.idna  # noqa: F401  # ``getaddrinfo`` would import it in a background thread
import os
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from copy import copy
from importlib import import_module
from types import ModuleType

from kvgossip.address import without_zone
from kvgossip.client.fork import must_defer_threads
from kvgossip.client.fork_guard import ForkGuard

Address = tuple[str, int]
LOOKUPS_MAX = 512
"""The limit on concurrent lookups, each of which occupies a thread, and on remembered results."""
_GREEN_THREAD_MODULES = {"gevent": "gevent.thread", "eventlet": "eventlet.green.thread"}

_running: dict[tuple[int, int, Address], _Lookup] = {}
_previous_results: dict[Address, list[Address]] = {}


class LookupTimeoutError(TimeoutError):
    """DNS did not respond in time."""


def resolve(host: str, port: int, timeout_s: float) -> list[Address]:
    """Return the IP addresses to try, in order. Raises ``OSError`` or ``UnicodeError``."""
    if _is_ip_address(host):
        return [(host, port)]
    lookup, finished = _Lookup.join((host, port)), _thread_module().allocate_lock()
    finished.acquire()
    with lookup.notifying(finished.release):
        finished.acquire(True, lookup.wait_s(timeout_s))
    return lookup.result()


async def resolve_async(host: str, port: int, timeout_s: float) -> list[Address]:
    """Like ``resolve``, without blocking the event loop or occupying its executor."""
    import asyncio  # too slow to import for the CLI and the synchronous client

    loop = asyncio.get_running_loop()
    if _is_ip_address(host):
        return [(host, port)]
    if _thread_module() is not _thread and not isinstance(loop, asyncio.BaseEventLoop):
        return [(host, port)]  # uvloop never lets a green thread run, so it has to look the name up itself
    lookup, finished = _Lookup.join((host, port)), asyncio.Event()

    def wake() -> None:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(finished.set)

    with lookup.notifying(wake), suppress(TimeoutError):
        async with asyncio.timeout(lookup.wait_s(timeout_s)):
            await finished.wait()
    return lookup.result()


def _is_ip_address(host: str) -> bool:
    try:
        socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, without_zone(host))
    except OSError, ValueError:
        return False
    return True


class _Lookup:
    """A call of ``getaddrinfo``, and the callers that wait for it."""

    def __init__(self, name: Address) -> None:
        self._name = name
        # A native thread does not survive a fork, and a green one runs only while its native thread yields.
        self._key = (os.getpid(), 0 if _thread_module() is _thread else _thread.get_native_id(), name)
        self._is_started = False
        self._outcome: list[Address] | Exception | None = None
        self._waiters: set[Callable[[], None]] = set()

    @classmethod
    def join(cls, name: Address) -> _Lookup:
        """Return the running lookup of ``name``, after starting one if there is none."""
        new = cls(name)
        if len(_running) >= LOOKUPS_MAX and new._key not in _running:
            raise OSError(f"{LOOKUPS_MAX} other host names are being looked up; check the DNS server")
        lookup = _running.setdefault(new._key, new)
        # A signal may have interrupted its creator just here. Starting it twice is harmless.
        if not lookup._is_started:
            if not start_thread(lookup._run):
                lookup._run()
            lookup._is_started = True
        return lookup

    @contextmanager
    def notifying(self, wake: Callable[[], None]) -> Iterator[None]:
        """Call ``wake`` once, from any thread, if the lookup finishes before the block ends."""
        self._waiters.add(wake)
        try:
            if self._outcome is not None:
                self._wake_all()
            yield
        finally:
            self._waiters.discard(wake)

    def wait_s(self, timeout_s: float) -> float:
        """Return how long to wait. If there is a previous result, leave time to connect to it."""
        return max(timeout_s / 2 if self._name in _previous_results else timeout_s, 0)

    def result(self) -> list[Address]:
        outcome = self._outcome or _previous_results.get(self._name)
        if outcome is None:
            raise LookupTimeoutError
        if isinstance(outcome, Exception):
            raise copy(outcome)  # each caller needs its own traceback
        return outcome

    def _run(self) -> None:
        outcome: list[Address] | Exception
        if len(_previous_results) >= LOOKUPS_MAX:
            _previous_results.clear()
        try:
            outcome = _previous_results[self._name] = _get_addresses(*self._name)
        except Exception as error:
            outcome = error
            _previous_results.pop(self._name, None)
        finally:
            _running.pop(self._key, None)
        self._outcome = outcome
        self._wake_all()

    def _wake_all(self) -> None:
        with suppress(KeyError):  # no waiter is left
            while True:
                self._waiters.pop()()


def _get_addresses(host: str, port: int) -> list[Address]:
    addresses = []
    with ForkGuard():
        results = socket.getaddrinfo(host, port, 0, socket.SOCK_STREAM)
    for *_, address in results:
        ip = str(address[0])
        if len(address) > 3 and address[3]:  # a link-local IPv6 address needs its interface
            ip = f"{without_zone(ip)}%{address[3]}"
        addresses.append((ip, int(address[1])))
    if not addresses:
        raise socket.gaierror(socket.EAI_NONAME, "the host has no address")
    return addresses


def start_thread(run: Callable[[], None]) -> bool:
    """Return False if this process cannot run another thread."""
    if sys.is_finalizing() or must_defer_threads():
        return False
    try:
        _thread_module().start_new_thread(run, ())
    except RuntimeError:  # the thread limit, or the interpreter is shutting down
        return False
    return True


def _thread_module() -> ModuleType:
    """Return ``_thread``, or its green counterpart if gevent or eventlet has patched ``socket``.

    They may have left ``_thread`` unpatched, and waiting for a native lock would block all green threads.
    """
    green = _GREEN_THREAD_MODULES.get(socket.socket.__module__.partition(".")[0])
    return _thread if green is None else import_module(green)
