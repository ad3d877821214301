"""Looks up host names, each in a thread of its own, so that none waits for another.

``getaddrinfo`` blocks for as long as the name servers are silent: 5 s a try, several tries a name
(resolv.conf(5)). Nobody can end it. uvloop gives it to libuv, which works on two look-ups at a time and waits
for them when the process exits. A thread of our own has neither fault: it is a daemon, and its answer still
counts when it comes late.

A host that was found once keeps its addresses until others are found, so a name server may be away.
"""

import asyncio
import socket
from contextlib import suppress
from threading import Thread

from kvgossip.errors import KvGossipError, why_not_resolved

LOOKUP_TIMEOUT_S = 5.0
"""How long a look-up may take for whoever waits for it."""
REMEMBERED_AFTER_S = 0.5
"""How long a host that was found before is looked up before its last addresses are used."""
LOOKUPS_MAX = 512
"""Look-ups under way at a time. Each holds a thread."""
REMEMBERED_MAX = 4_096
ADDRESSES_A_NAME_MAX = 64

_NUMERIC = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV


class LookupFailedError(KvGossipError, OSError):
    """A host has no address that is known here. The message says why, and what to look at."""


class Names:
    """The addresses of hosts, as they were last found."""

    def __init__(self) -> None:
        self._found: dict[str, tuple[str, ...]] = {}
        self._underway: dict[str, asyncio.Future[tuple[str, ...]]] = {}

    async def look_up(self, host: str, timeout_s: float = LOOKUP_TIMEOUT_S) -> tuple[str, ...]:
        """The addresses that the system finds for ``host`` now, sorted. Raises ``LookupFailedError``."""
        lookup = self._underway.get(host) or self._begin(host)
        try:
            async with asyncio.timeout(timeout_s):
                return await asyncio.shield(lookup)
        except TimeoutError:
            reason = f"the DNS servers did not respond within {timeout_s:g} s"
            raise LookupFailedError(f"{host}: {reason}; see /etc/resolv.conf") from None

    def known(self, host: str) -> tuple[str, ...]:
        """The addresses that ``host`` had when it was last found; none if it never was."""
        return self._found.get(host, ())

    def is_underway(self, host: str) -> bool:
        """True while the system resolves ``host``, even if ``look_up`` has timed out."""
        return host in self._underway

    async def find(self, host: str) -> tuple[str, ...]:
        """The addresses of ``host``, if need be those it had. Raises ``LookupFailedError``."""
        known = self._found.get(host)
        try:
            return await self.look_up(host, LOOKUP_TIMEOUT_S if known is None else REMEMBERED_AFTER_S)
        except LookupFailedError:
            if known is None:
                raise
            return known

    def _begin(self, host: str) -> asyncio.Future[tuple[str, ...]]:
        if len(self._underway) >= LOOKUPS_MAX:
            raise LookupFailedError(f"{host}: {LOOKUPS_MAX} other names are being looked up")
        loop = asyncio.get_running_loop()
        lookup: asyncio.Future[tuple[str, ...]] = loop.create_future()

        def run() -> None:
            found: tuple[str, ...] | LookupFailedError
            try:
                found = _resolve(host)
            except (OSError, UnicodeError) as error:
                found = LookupFailedError(f"{host}: {why_not_resolved(error)}")
            with suppress(RuntimeError):  # the loop is closed: nobody waits for the answer
                loop.call_soon_threadsafe(self._end, host, lookup, found)

        try:
            Thread(target=run, name="name-lookup", daemon=True).start()
        except RuntimeError as error:  # the system gives this process no more threads
            raise LookupFailedError(f"{host}: {error}") from None
        self._underway[host] = lookup
        return lookup

    def _end(
        self, host: str, lookup: asyncio.Future[tuple[str, ...]], found: tuple[str, ...] | LookupFailedError
    ) -> None:
        del self._underway[host]
        if isinstance(found, LookupFailedError):
            lookup.set_exception(found)
            lookup.exception()  # so that asyncio does not complain if nobody waits any more
            return
        self._found.pop(host, None)
        self._found[host] = found
        if len(self._found) > REMEMBERED_MAX:
            del self._found[next(iter(self._found))]
        lookup.set_result(found)


def _resolve(host: str) -> tuple[str, ...]:
    places = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM, flags=socket.AI_ADDRCONFIG)
    found = {
        # A link-local address means nothing without its interface.
        socket.getnameinfo(place, _NUMERIC)[0] if len(place) > 3 and place[3] else str(place[0])
        for *_, place in places
    }
    return tuple(sorted(found)[:ADDRESSES_A_NAME_MAX])
