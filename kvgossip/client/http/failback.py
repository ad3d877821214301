"""Brings a client's requests back to an earlier URL after a failover.

A thread probes the earlier URLs, so that no request waits for a probe and an idle client returns too. It
serves ``AsyncClient`` as well, which may outlive any event loop. It ends when the client is back at its first
URL, is closed or is garbage-collected. After a fork, the next request starts another. It takes no lock.

A node passes a probe if it is ready, complete and writable. It must also be connected to the majority, and
have the writes of the session that sent the latest request. Those two conditions are waived while the node in
use is unreachable, because the next request would fail over anyway, but only after a timeout.

The first request after a return waits for any write that the node still lacks, so a probe is repeated if the
session has advanced meanwhile. A client that never pauses for as long as replication takes has no such
moment. It returns anyway and waits once, because it would otherwise stay away for ever.
"""

import _thread
import os
import time
import weakref
from contextlib import closing, suppress

from kvgossip.client.errors import RequestError
from kvgossip.client.fork import must_defer_threads
from kvgossip.client.fork_guard import preload_modules
from kvgossip.client.http import failover, probation
from kvgossip.client.http.pool import ConnectionPool
from kvgossip.client.http.request import HttpResponse, Request
from kvgossip.client.http.session import Session, session_probe
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.client.nodes.node_url import NodeUrl

SESSION_PROBES_MAX = 4
_READINESS = Request("GET", "/readyz", must_be_from_node=True)


class Failback:
    def __init__(self, node_order: failover.NodeOrder, credentials: ClientCredentials) -> None:
        # A probe can outlive the client, and must then leave no connection in the client's own pool.
        self._pool = ConnectionPool(
            node_order, timeout_s=failover.FAILOVER_TIMEOUT_S, credentials=credentials
        )
        self._session = Session()
        self._probations: dict[NodeUrl, probation.Probation] = {}
        self._threads: dict[int, object] = {}
        """By process ID, the claim of the caller that has started the thread."""
        self._is_stopped = False
        self._is_probe_owed = False
        """Lets a client return even if it is closed after each request."""

    def __getstate__(self) -> dict[str, object]:
        return vars(self) | {"_threads": {}, "_probations": {}, "_session": Session()}

    def start(self, session: Session) -> None:
        """Call this after each request that leaves the client away from its first URL."""
        self._session = session
        self._is_probe_owed |= self._is_stopped
        self._is_stopped = False
        pid, claim = os.getpid(), object()
        if pid in self._threads or must_defer_threads():
            return
        preload_modules()
        if self._threads.setdefault(pid, claim) is claim:
            try:
                _thread.start_new_thread(_run, (weakref.ref(self), self._threads, pid))
            except RuntimeError:  # the interpreter is exiting, or has too many threads
                del self._threads[pid]

    def stop(self) -> None:
        self._is_stopped = True

    def _probe_earlier_urls(self) -> float | None:
        """Return the pause before the next probes, or None if none are needed."""
        if self._is_stopped and not self._is_probe_owed:
            return None
        self._is_probe_owed = False
        order = self._pool.node_order
        order.refresh()
        self._probations = probations = {
            url: self._probations.get(url) or order.returns.start_probation()
            for url in order.urls[: order.preferred_index]
        }
        with closing(self._pool):
            for url, each in probations.items():
                if each.record(is_healthy=self._is_suitable(url)):
                    order.return_to(url)
                    self._probations = {}
                    break
        if not order.preferred_index:
            return None
        return min((each.pause_s for each in probations.values()), default=probation.PROBE_INTERVAL_S)

    def _is_suitable(self, url: NodeUrl) -> bool:
        ready = self._send(url, _READINESS)
        if ready is None or ready.status != 200 or failover.is_restricted(ready):
            return False
        if "Kv-Cut-Off" not in ready.headers:
            response = self._probe_session(url)
            if response is None or not response.is_behind:
                return response is not None and response.status in (200, 403)  # 403: it may not list keys
        return self._send(self._pool.node_order.first, _READINESS) is None

    def _probe_session(self, url: NodeUrl) -> HttpResponse | None:
        for _ in range(SESSION_PROBES_MAX):
            probed = self._session.text
            response = self._send(url, session_probe(probed, may_wait=True))
            if response is None or response.status != 200 or self._session.text == probed:
                break
        return response

    def _send(self, url: NodeUrl, request: Request) -> HttpResponse | None:
        with suppress(RequestError):
            return self._pool.send_to(url, request, self._pool.timeout_s)
        return None


def _run(reference: weakref.ref[Failback], threads: dict[int, object], pid: int) -> None:
    pause_s: float | None = probation.PROBE_INTERVAL_S
    try:
        while pause_s is not None:
            time.sleep(pause_s)
            failback = reference() if pid == os.getpid() else None  # a green thread survives a fork
            pause_s = None if failback is None else failback._probe_earlier_urls()
            del failback
    finally:
        del threads[pid]
