"""Finds this host's fully qualified name, as ``hostname -f`` does.

That may take a DNS query, on which a start must not depend. It is therefore looked up only when a client uses
a name that could be it, and in a daemon thread, for the reasons that ``resolver.py`` gives.
"""

import asyncio
import socket
from contextlib import suppress
from threading import Thread

from kvgossip.runtime.addresses.resolver import LOOKUP_TIMEOUT_S


class CanonicalName:
    def __init__(self) -> None:
        self.name: str | None = None
        """None until a lookup has succeeded."""
        self._lookup: asyncio.Event | None = None
        """Is set when the lookup in progress ends."""

    async def look_up_for(self, candidate: str) -> None:
        """Try to set ``name``, unless it is known, or ``candidate`` starts with another host's name."""
        if self.name is not None or first_label(candidate) != first_label(socket.gethostname()):
            return
        with suppress(TimeoutError, RuntimeError):  # the process may have reached its thread limit
            self._lookup = self._lookup or self._start_lookup()
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                await self._lookup.wait()

    def _start_lookup(self) -> asyncio.Event:
        loop, ended = asyncio.get_running_loop(), asyncio.Event()

        def finish(name: str | None) -> None:
            self.name, self._lookup = name, None
            ended.set()

        def run() -> None:
            name = look_up_canonical_name()
            with suppress(RuntimeError):  # the loop is closed, so no caller is waiting
                loop.call_soon_threadsafe(finish, name)

        Thread(target=run, name="name-lookup", daemon=True).start()
        return ended


def look_up_canonical_name() -> str | None:
    """Return the name, or None if the lookup fails. This may block for many seconds."""
    try:
        return socket.getaddrinfo(socket.gethostname(), None, flags=socket.AI_CANONNAME)[0][3]
    except OSError, UnicodeError:
        return None


def first_label(name: str) -> str:
    return name.partition(".")[0].lower()
