"""DNS resolution with one thread per lookup, so that a slow lookup never delays another.

If the name servers do not respond, ``getaddrinfo`` blocks for several attempts of 5 s each (resolv.conf(5))
and cannot be canceled. uvloop delegates it to libuv, which runs only two lookups at a time and waits for them
at process exit. A daemon thread has neither problem, and a result that arrives after the timeout is still
cached.

A host's addresses stay cached until a later lookup succeeds, so a node survives a DNS outage.
"""

import asyncio
import socket
from contextlib import suppress
from threading import Thread

from kvgossip.errors import KvGossipError, dns_failure_reason

LOOKUP_TIMEOUT_S = 5.0
CACHE_FALLBACK_TIMEOUT_S = 0.5
"""How long a caller waits before it falls back to cached addresses."""
LOOKUPS_MAX = 512
"""The maximum number of concurrent lookups. Each occupies a thread."""
CACHED_HOSTS_MAX = 4_096
ADDRESSES_PER_NAME_MAX = 64

_NUMERIC = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV


class LookupFailedError(KvGossipError, OSError):
    """A host name could not be resolved. The message gives the reason and what to check."""


class DnsResolver:
    def __init__(self) -> None:
        self._cache: dict[str, tuple[str, ...]] = {}
        self._in_flight: dict[str, asyncio.Future[tuple[str, ...]]] = {}

    async def resolve(self, host: str, timeout_s: float = LOOKUP_TIMEOUT_S) -> tuple[str, ...]:
        """Return the sorted addresses of ``host``, bypassing the cache. Raises ``LookupFailedError``."""
        lookup = self._in_flight.get(host) or self._start_lookup(host)
        try:
            async with asyncio.timeout(timeout_s):
                return await asyncio.shield(lookup)
        except TimeoutError:
            reason = f"the DNS servers did not respond within {timeout_s:g} s"
            raise LookupFailedError(f"{host}: {reason}; see /etc/resolv.conf") from None

    def cached(self, host: str) -> tuple[str, ...]:
        """Return the last resolved addresses of ``host``, or an empty tuple."""
        return self._cache.get(host, ())

    def is_resolving(self, host: str) -> bool:
        """Return True while a lookup of ``host`` is running, even if ``resolve`` has timed out."""
        return host in self._in_flight

    async def resolve_or_cached(self, host: str) -> tuple[str, ...]:
        """Resolve ``host``, falling back to the cache. Raises ``LookupFailedError`` if both fail."""
        cached = self._cache.get(host)
        try:
            return await self.resolve(host, LOOKUP_TIMEOUT_S if cached is None else CACHE_FALLBACK_TIMEOUT_S)
        except LookupFailedError:
            if cached is None:
                raise
            return cached

    async def share_a_name(self, *hosts: str) -> bool:
        """Return True if a cached name has an address of each of ``hosts``. Raises ``LookupFailedError``."""
        addresses = [{*(self.cached(host) or await self.resolve(host))} for host in hosts]
        return any(all(each.intersection(named) for each in addresses) for named in self._cache.values())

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
            except Exception as error:  # an unfinished lookup would block all later ones of this host
                result = LookupFailedError(f"{host}: {error!r}")
            with suppress(RuntimeError):  # the loop is closed, so no caller is waiting
                loop.call_soon_threadsafe(self._finish_lookup, host, lookup, result)

        try:
            Thread(target=run, name="name-lookup", daemon=True).start()
        except RuntimeError as error:  # the process has reached its thread limit
            raise LookupFailedError(f"{host}: {error}") from None
        self._in_flight[host] = lookup
        return lookup

    def _finish_lookup(
        self, host: str, lookup: asyncio.Future[tuple[str, ...]], result: tuple[str, ...] | LookupFailedError
    ) -> None:
        del self._in_flight[host]
        if isinstance(result, LookupFailedError):
            lookup.set_exception(result)
            lookup.exception()  # avoids asyncio's warning if all callers have timed out
            return
        # Reinsert the host at the end, so that the least recently resolved host is evicted first.
        self._cache.pop(host, None)
        self._cache[host] = result
        if len(self._cache) > CACHED_HOSTS_MAX:
            del self._cache[next(iter(self._cache))]
        lookup.set_result(result)


def _resolve(host: str) -> tuple[str, ...]:
    infos = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM, flags=socket.AI_ADDRCONFIG)
    addresses = {
        # ``sockaddr[3]`` is the IPv6 scope ID. A link-local address means nothing without its interface,
        # which ``getnameinfo`` appends: ``fe80::1%eth0``.
        socket.getnameinfo(sockaddr, _NUMERIC)[0] if len(sockaddr) > 3 and sockaddr[3] else str(sockaddr[0])
        for *_, sockaddr in infos
    }
    return tuple(sorted(addresses)[:ADDRESSES_PER_NAME_MAX])
