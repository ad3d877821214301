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

from kvgossip.errors import KvGossipError, dns_failure_reason

LOOKUP_TIMEOUT_S = 5.0
"""How long a look-up may take for whoever waits for it."""
CACHE_FALLBACK_TIMEOUT_S = 0.5
"""How long a host that was found before is looked up before its last addresses are used."""
LOOKUPS_MAX = 512
"""Look-ups under way at a time. Each holds a thread."""
CACHED_HOSTS_MAX = 4_096
ADDRESSES_PER_NAME_MAX = 64

_NUMERIC = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV


class LookupFailedError(KvGossipError, OSError):
    """A host has no address that is known here. The message says why, and what to look at."""


class DnsResolver:
    """The addresses of hosts, as they were last found."""

    def __init__(self) -> None:
        self._cache: dict[str, tuple[str, ...]] = {}
        self._in_flight: dict[str, asyncio.Future[tuple[str, ...]]] = {}

    async def resolve(self, host: str, timeout_s: float = LOOKUP_TIMEOUT_S) -> tuple[str, ...]:
        """The addresses that the system finds for ``host`` now, sorted. Raises ``LookupFailedError``."""
        lookup = self._in_flight.get(host) or self._start_lookup(host)
        try:
            async with asyncio.timeout(timeout_s):
                return await asyncio.shield(lookup)
        except TimeoutError:
            reason = f"the DNS servers did not respond within {timeout_s:g} s"
            raise LookupFailedError(f"{host}: {reason}; see /etc/resolv.conf") from None

    def cached(self, host: str) -> tuple[str, ...]:
        """The addresses that ``host`` had when it was last found; none if it never was."""
        return self._cache.get(host, ())

    def is_resolving(self, host: str) -> bool:
        """True while the system resolves ``host``, even if ``look_up`` has timed out."""
        return host in self._in_flight

    async def resolve_or_cached(self, host: str) -> tuple[str, ...]:
        """The addresses of ``host``, if need be those it had. Raises ``LookupFailedError``."""
        cached = self._cache.get(host)
        try:
            return await self.resolve(host, LOOKUP_TIMEOUT_S if cached is None else CACHE_FALLBACK_TIMEOUT_S)
        except LookupFailedError:
            if cached is None:
                raise
            return cached

    def _start_lookup(self, host: str) -> asyncio.Future[tuple[str, ...]]:
        if len(self._in_flight) >= LOOKUPS_MAX:
            raise LookupFailedError(f"{host}: {LOOKUPS_MAX} other names are being looked up")
        loop = asyncio.get_running_loop()
        lookup: asyncio.Future[tuple[str, ...]] = loop.create_future()

        def run() -> None:
            result: tuple[str, ...] | LookupFailedError
            try:
                result = _resolve(host)
            except (OSError, UnicodeError) as error:
                result = LookupFailedError(f"{host}: {dns_failure_reason(error)}")
            with suppress(RuntimeError):  # the loop is closed: nobody waits for the answer
                loop.call_soon_threadsafe(self._finish_lookup, host, lookup, result)

        try:
            Thread(target=run, name="name-lookup", daemon=True).start()
        except RuntimeError as error:  # the system gives this process no more threads
            raise LookupFailedError(f"{host}: {error}") from None
        self._in_flight[host] = lookup
        return lookup

    def _finish_lookup(
        self, host: str, lookup: asyncio.Future[tuple[str, ...]], result: tuple[str, ...] | LookupFailedError
    ) -> None:
        del self._in_flight[host]
        if isinstance(result, LookupFailedError):
            lookup.set_exception(result)
            lookup.exception()  # so that asyncio does not complain if nobody waits any more
            return
        self._cache.pop(host, None)
        self._cache[host] = result
        if len(self._cache) > CACHED_HOSTS_MAX:
            del self._cache[next(iter(self._cache))]
        lookup.set_result(result)


def _resolve(host: str) -> tuple[str, ...]:
    infos = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM, flags=socket.AI_ADDRCONFIG)
    addresses = {
        # A link-local address means nothing without its interface.
        socket.getnameinfo(sockaddr, _NUMERIC)[0] if len(sockaddr) > 3 and sockaddr[3] else str(sockaddr[0])
        for *_, sockaddr in infos
    }
    return tuple(sorted(addresses)[:ADDRESSES_PER_NAME_MAX])
