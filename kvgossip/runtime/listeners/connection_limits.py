"""Decides how many client connections a node holds, from its file descriptors and its memory.

Each port may hold ``CONNECTIONS_MIN`` connections however small the host is. Beyond that, the ports share
what is left of two resources:

* **File descriptors.** Connections and watches together leave ``RESERVED_FILES``, or more if the rest of the
  process needs it, as an application with an embedded node may.
* **Memory.** Connections get a share of the memory limit at their typical cost. Their number also stops
  growing when memory is actually scarce.

When there is no room, a new connection evicts an idle one, from the port that holds the most. A watch has a
limit of its own, but arrives as a connection, so it displaces idle connections in the same way.
"""

import os
from collections.abc import Callable, Hashable, Iterable
from contextlib import suppress
from math import inf
from operator import attrgetter, itemgetter
from time import monotonic
from typing import Protocol

from kvgossip.runtime.telemetry.resource_usage import resident_bytes

CONNECTIONS_MIN = 1_000
"""The number of connections, excluding watches, that each port may hold on any host."""
HANDSHAKES_MIN = 1_000
"""The number of connections that may wait for a TLS handshake at each port on any host."""
WATCHES_MIN = 64
"""The number of watch connections that is allowed however low the file descriptor limit is."""
RESERVED_FILES = 2_000
"""File descriptors left for the database, peers, handshakes, closing connections and ``CONNECTIONS_MIN``."""
SPARE_FILES = 1_000
"""File descriptors that stay free in addition to those that the rest of the process has open."""
FILES_UNLIMITED = 1 << 16
"""The file descriptor limit to assume if the process has none."""
RECOUNT_AFTER_S = 10.0
"""How long a count of the process's descriptors is used. Counting 10,000 takes milliseconds."""
BASE_MEMORY_BYTES = 128 << 20
MEMORY_DIVISOR = 3
"""Connections get the memory limit above ``BASE_MEMORY_BYTES``, divided by this number."""
CONNECTION_BYTES = 12 << 10
"""An idle connection takes 2 KiB for HTTP or 8 KiB for Redis, and its socket takes kernel memory."""
TLS_CONNECTION_BYTES = 64 << 10
"""With TLS, its buffers stay small whatever its messages were (``security/tls/acceptor.py``)."""
SCARCE_MEMORY_SHARE = 0.75
"""Memory is scarce once this share of the limit is resident."""


class Port(Protocol):
    @property
    def count(self) -> int:
        """The number of connections, excluding watches and those that are closing."""

    @property
    def watch_count(self) -> int: ...

    def evict_idle(self) -> bool:
        """Close the connection that has been idle longest. Return False if all were used very recently."""


class ConnectionLimits:
    """The limits that a node's client ports share. ``memory_bytes`` is None if the limit is unknown."""

    def __init__(self, *, files_max: int, memory_bytes: int | None, is_tls: bool) -> None:
        self.watches_max = max(WATCHES_MIN, files_max - RESERVED_FILES)
        """The limit on watch connections per port."""
        self._files_max = files_max
        self._memory_bytes = memory_bytes
        self._connection_bytes = TLS_CONNECTION_BYTES if is_tls else CONNECTION_BYTES
        self._ports: dict[Port, Callable[[], int]] = {}
        self._other_files = 0
        """The descriptors of this process that are not client connections, as of ``_counted_s``."""
        self._counted_s = -inf

    @property
    def connections_max(self) -> int:
        """The limit of a port while there are no watches, and the other port has no connections."""
        return max(CONNECTIONS_MIN, min(self._files_max - RESERVED_FILES, self._affordable_count))

    def add_port(self, port: Port, count_handshakes: Callable[[], int]) -> None:
        self._ports[port] = count_handshakes

    def remove_port(self, port: Port) -> None:
        self._ports.pop(port, None)

    def make_room(self, port: Port) -> bool:
        """Return True if ``port`` may add a connection. Evict an idle one if necessary."""
        larger = [
            other
            for other in self._ports
            if other is not port and other.count > max(port.count, CONNECTIONS_MIN)
        ]
        larger.sort(key=attrgetter("count"), reverse=True)
        if port.count >= CONNECTIONS_MIN:
            return self.has_room() or any(each.evict_idle() for each in (*larger, port))
        if not larger or self._free_files() > 0 or any(other.evict_idle() for other in larger):
            return True
        return self._held_files() < self._files_max - SPARE_FILES

    def may_keep(self, port: Port, *, extra_count: int) -> bool:
        """Return True if there is room although ``extra_count`` watches of ``port`` become connections."""
        return port.count + extra_count < CONNECTIONS_MIN or self.has_room(extra_count=extra_count)

    def has_room(self, *, extra_count: int = 0) -> bool:
        """Return True if the host allows another connection, after memory for ``extra_count`` more."""
        count = sum(port.count for port in self._ports) + self._excess_handshakes() + extra_count
        return count < self._affordable_count and self._free_files() > 0 and not self._is_memory_scarce()

    @property
    def _affordable_count(self) -> int:
        if self._memory_bytes is None:
            return self._files_max
        return (self._memory_bytes - BASE_MEMORY_BYTES) // MEMORY_DIVISOR // self._connection_bytes

    def _is_memory_scarce(self) -> bool:
        if self._memory_bytes is not None:
            with suppress(OSError):  # only Linux reports it
                return resident_bytes() >= SCARCE_MEMORY_SHARE * self._memory_bytes
        return False

    def _excess_handshakes(self) -> int:
        return sum(max(0, count() - HANDSHAKES_MIN) for count in self._ports.values())

    def _held_files(self) -> int:
        return sum(port.count + port.watch_count for port in self._ports) + self._excess_handshakes()

    def _free_files(self) -> int:
        held = self._held_files()
        if monotonic() - self._counted_s >= RECOUNT_AFTER_S:
            self._counted_s = monotonic()
            handshakes = sum(min(count(), HANDSHAKES_MIN) for count in self._ports.values())
            with suppress(OSError):
                self._other_files = count_open_files() - held - handshakes
        return self._files_max - max(RESERVED_FILES, self._other_files + SPARE_FILES) - held


class EvictionOrder[C: Hashable]:
    """Finds the connection that has been idle longest, without a scan per new client or work per request.

    It works through a sorted snapshot. A connection that is missing from it, or has been used since, cannot
    have been idle for longer than the snapshot is old. So a new one is needed at most once per minimum idle
    time.
    """

    def __init__(self, connections: Callable[[], Iterable[C]], last_used_s: Callable[[C], float]) -> None:
        self._connections = connections
        self._last_used_s = last_used_s
        self._snapshot: dict[C, float] = {}
        """When each connection was last used, the most recent first."""
        self._taken_s = -inf

    def discard(self, connection: C) -> None:
        self._snapshot.pop(connection, None)

    def evict(self, close_if_idle: Callable[[C], bool], *, now_s: float, idle_s_min: float) -> bool:
        """Offer connections to ``close_if_idle`` until it returns True. Return False if it never does."""
        cutoff_s = now_s - idle_s_min
        if self._evict_from_snapshot(close_if_idle, cutoff_s):
            return True
        if cutoff_s < self._taken_s:
            return False
        times = [(connection, self._last_used_s(connection)) for connection in self._connections()]
        self._snapshot, self._taken_s = dict(sorted(times, key=itemgetter(1))[::-1]), now_s
        return self._evict_from_snapshot(close_if_idle, cutoff_s)

    def _evict_from_snapshot(self, close_if_idle: Callable[[C], bool], cutoff_s: float) -> bool:
        while self._snapshot:
            connection, used_s = self._snapshot.popitem()
            if used_s > cutoff_s:
                self._snapshot[connection] = used_s
                break
            if self._last_used_s(connection) == used_s and close_if_idle(connection):
                return True
        return False


def read_file_limit() -> int:
    """Return the soft limit on this process's file descriptors."""
    import resource  # not available on Windows

    soft_limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return FILES_UNLIMITED if soft_limit == resource.RLIM_INFINITY else soft_limit


def count_open_files() -> int:
    """Return the number of this process's file descriptors. Raises ``OSError``."""
    return len(os.listdir("/dev/fd"))
