"""All connections of one listener: their number is bounded, and a new one may take the place of an idle one.

Clients keep connections that they may never use again. So when there are too many, the one that has been idle
for longest is closed, and a new client is refused only if each was in use a moment ago.
"""

import asyncio
from operator import attrgetter

from kvgossip.api.fast_path import FastPath
from kvgossip.api.http.keep_alive import closing_time_s
from kvgossip.api.http_server import connection
from kvgossip.api.http_server.connection import Connection
from kvgossip.api.http_server.header_validation import Heads
from kvgossip.api.router import Router
from kvgossip.runtime.listeners.listener import LAST_LINGER_S, RECLAIM_AFTER_S, watches_max
from kvgossip.runtime.node import Node
from kvgossip.service.service import Service

LINGERING_MAX = 100
"""How many connections may wait for their clients to close them. Further ones are closed at once."""
_POLL_S = 0.01


class Connections:
    """The connections of one listener.

    ``count``: those that are served. Connections that linger, or that follow keys, have limits of their own.
    """

    def __init__(self, node: Node) -> None:
        service = Service(node)
        self.node = node
        self.handle = Router(service).handle
        self.heads = Heads()
        self.closes_after_s = closing_time_s(node.settings.tuning.connection_idle_ms)
        self.short_path = FastPath(service, self.heads, closes_after_s=self.closes_after_s)
        self.is_ending = False
        self.watches_max = watches_max()
        self.opened: set[Connection] = set()
        """All that are not lost."""
        self._watching: set[Connection] = set()
        """Those of ``_served`` whose answer has no end."""
        self._served: set[Connection] = set()
        self._lingering: set[Connection] = set()

    def __call__(self) -> Connection:
        return Connection(self)

    @property
    def count(self) -> int:
        return len(self._served) - len(self._watching)

    def note_watching(self, watching: Connection) -> bool:
        """The answer on a connection is a stream without an end. False if there is no room for it."""
        if len(self._watching) >= self.watches_max:
            return False
        self._watching.add(watching)
        return True

    def note_watched(self, watched: Connection) -> None:
        self._watching.discard(watched)

    def note_open(self, opened: Connection) -> bool:
        """Count a connection. False if there is no room for it."""
        self.opened.add(opened)
        self._served.add(opened)
        return self.count <= connection.CONNECTIONS_MAX or self._reclaim()

    def part_with(self, closed: Connection) -> bool:
        """The node closes a connection. True if it may linger until its client has closed it too."""
        may_linger = len(self._lingering) < LINGERING_MAX
        if may_linger:
            self._lingering.add(closed)
        self._served.discard(closed)
        self._watching.discard(closed)
        return may_linger

    def note_closed(self, closed: Connection) -> None:
        self.opened.discard(closed)
        self._lingering.discard(closed)
        self._served.discard(closed)
        self._watching.discard(closed)

    def announce_end(self) -> None:
        """From now on each answer says that it is the last one of its connection."""
        self.is_ending = True
        self.short_path.announce_end()

    async def end(self) -> None:
        """Close each connection once it is idle. Returns when no client needs one any more."""
        while self._served:
            for served in list(self._served):
                if not served.awaits_first_request:
                    served.end_if_idle()
            await asyncio.sleep(_POLL_S)
        lingers_until_s = asyncio.get_running_loop().time() + LAST_LINGER_S
        while any(one.has_unsent for one in self._lingering) or (
            self._lingering and asyncio.get_running_loop().time() < lingers_until_s
        ):
            await asyncio.sleep(_POLL_S)

    def abort(self) -> None:
        for left in list(self.opened):
            left.abort()

    def _reclaim(self) -> bool:
        """Close the connection that has been idle for longest. False if each was in use a moment ago."""
        latest_s = asyncio.get_running_loop().time() - RECLAIM_AFTER_S
        for served in sorted(self._served, key=attrgetter("free_since_s")):
            if served.free_since_s > latest_s:
                return False
            if served.end_if_idle():
                return True
        return False
