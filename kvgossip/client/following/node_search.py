"""The search for a better node while a watch goes on reading from its own.

A watch searches while its node is cut off, or is not that of its first URL.

Each other URL gets its health probes from a thread or task of its own, so that a silent one delays neither
the events nor the other probes. One that finds a better node interrupts the stream.
Only the reader then changes the watch, between two events. It leaves a node that is cut off only if no change
has been delivered since the probe.

A busy watch could never *return* to an earlier URL under that rule. That node instead has to keep up during
its probation (``http/probation.py``): at each probe, it must accept the token from the previous one. The
watch then resumes from its latest token, and the node holds back its events until it has those writes.

A token covers all writes of its node, including the renewals and the writes to other keys that the client was
never sent. The majority lacks those that were made behind the partition. If a node is behind the latest
token, it is therefore probed with the token of the last delivered change, which covers every value that the
client has seen. An expiry does not count as a change, because it is no write: the majority may have renewed
that key, and then sends it again.

A watch that began behind the partition has no token that the majority accepts. It can still move to a node
that lists exactly the same keys and versions as its own first list, and continue with that node's token. Any
difference rules the node out, because even an additional key may be one that this side had deleted.
"""

import _thread
import json
import os
import time
from collections.abc import Generator, Sequence
from contextlib import closing, suppress
from itertools import takewhile
from typing import TYPE_CHECKING, Any, NamedTuple

from kvgossip.client.errors import RequestError
from kvgossip.client.following import node_health
from kvgossip.client.following.node_health import Candidate, assess_candidate, probe_request
from kvgossip.client.following.subscription import Event, KeyList, Subscription
from kvgossip.client.fork import must_defer_threads
from kvgossip.client.fork_guard import preload_modules
from kvgossip.client.http.failover import Attempt, AttemptResult, NodeOrder, probe_node
from kvgossip.client.http.pool import ConnectionPool
from kvgossip.client.http.probation import Probation
from kvgossip.client.http.request import Request
from kvgossip.client.nodes.node_url import NodeUrl

if TYPE_CHECKING:
    from kvgossip.client.http.async_pool import AsyncConnectionPool

INTERVAL_S_MAX = 5.0
"""The pause between the probes of a URL grows to this."""
HEAD_START_S = 0.5
"""How long a new watch waits for the search before it loads its first keys from a node that is cut off.

Those keys may be expired or stale, and their token could tie the watch to that node until the partition ends.
"""
POLL_INTERVAL_S = 0.005


class Move(NamedTuple):
    url: NodeUrl
    token: str
    """The token from which that node can resume the watch."""
    change_count: int | None
    """``Subscription.change_count`` before the probe, or None for a return, which uses the latest token."""
    listed: Sequence[Event] | None = None
    """The events that ``token`` covers, if it was issued by that node."""


class NodeSearch:
    """The search during one stream. A subclass runs ``_probe`` for each URL while ``_is_current`` holds."""

    def __init__(self, subscription: Subscription[Any], node_order: NodeOrder) -> None:
        self.move: Move | None = None
        """The result. Once it is set, the reader must handle no further line of its stream."""
        self._subscription = subscription
        self._node_order = node_order
        self._urls = node_order.urls
        self._unprobed: set[NodeUrl] | None = None
        """The URLs whose first probe has not ended, or None while no search runs."""
        self._is_cut_off: bool | None = None
        """What the node had reported when the search began."""
        self._probations: dict[NodeUrl, Probation] = {}
        """The earlier URLs, unless the node is cut off."""
        self._previous_tokens: dict[NodeUrl, str] = {}
        self._differing: set[NodeUrl] = set()
        """The nodes whose list of keys differs. Lists can be large, so they are compared only once."""

    def update(self) -> None:
        """Start or stop searching, as the node's latest report requires."""
        is_cut_off = bool(self._subscription.health.cut_off)
        is_unchanged = is_cut_off == self._is_cut_off and self._urls == self._node_order.urls
        if is_unchanged or self.move is not None:
            return
        self.stop()
        self._urls = self._node_order.urls
        self._is_cut_off, order, source = is_cut_off, self._node_order, self._subscription.source.url
        urls = (filter if is_cut_off else takewhile)(lambda url: url.redacted != source, order.urls)
        self._unprobed = unprobed = set(urls)
        self._probations = {} if is_cut_off else {url: order.returns.start_probation() for url in unprobed}
        self._warn_if_all_probed(unprobed)
        for url in list(unprobed):
            self._spawn(url, unprobed)

    def stop(self) -> None:
        self._unprobed = None

    def revivals(self) -> list[Event]:
        """Return the events to handle before ``finish``: the listed keys that have expired only here."""
        subscription, move = self._subscription, self.move
        if move is None or move.change_count != subscription.change_count or subscription.key_list is None:
            return []
        expired = subscription.key_list.expired
        events = [
            event | {"token": subscription.token} for event in move.listed or () if event["key"] in expired
        ]
        self.move = move._replace(change_count=subscription.change_count + len(events))
        return events

    def finish(self) -> bool:
        """After the stream has ended, return True if the search ended it. The watch then reconnects now."""
        subscription, move = self._subscription, self.move
        if move is None:
            return False
        if move.change_count is None:
            self._node_order.return_to(move.url)
            subscription.log_move(f"returning to {move.url.redacted}")
            return True
        subscription.health.record_move()
        if move.change_count == subscription.change_count:
            subscription.token = move.token
            if move.listed is not None:
                subscription.change_token = move.token
            self._node_order.prefer(move.url)
            cause = subscription.health.describe(subscription.source.url)
            subscription.log_move(f"{cause}; moving to {move.url.redacted}")
        return True

    @property
    def _needs_head_start(self) -> bool:
        is_new = not (self._subscription.token or self._subscription.event_count)
        return is_new and bool(self._is_cut_off and self._unprobed) and self.move is None

    def _spawn(self, url: NodeUrl, unprobed: set[NodeUrl]) -> None:
        """Probe ``url`` in the background. ``unprobed`` also identifies this run of the search."""
        raise NotImplementedError

    def _is_current(self, unprobed: set[NodeUrl]) -> bool:
        return unprobed is self._unprobed and self.move is None

    def _pauses_s(self, url: NodeUrl) -> Generator[float]:
        """Yield the pause before each probe of ``url``."""
        while probation := self._probations.get(url):
            yield probation.pause_s
        yield self._subscription.health.search_delay_s
        pause_s = node_health.SEARCH_INTERVAL_S
        while True:
            yield pause_s
            pause_s = min(1.5 * pause_s, INTERVAL_S_MAX)

    def _probe(
        self, url: NodeUrl, unprobed: set[NodeUrl], timeout_s: float
    ) -> Generator[Attempt, AttemptResult, bool]:
        """Probe ``url`` once. Return True if it is better, in which case the stream must be interrupted."""
        probation = self._probations.get(url)
        move = yield from (
            self._find_return(url, timeout_s, probation) if probation else self._find_move(url, timeout_s)
        )
        if not self._is_current(unprobed):
            return False
        if move is not None and move.change_count in (None, self._subscription.change_count):
            self.move = move
            return True
        unprobed.discard(url)
        self._warn_if_all_probed(unprobed)
        return False

    def _find_return(
        self, url: NodeUrl, timeout_s: float, probation: Probation
    ) -> Generator[Attempt, AttemptResult, Move | None]:
        subscription = self._subscription
        if not subscription.is_resumable:
            return None
        token = self._previous_tokens.get(url, subscription.token)
        self._previous_tokens[url] = subscription.token
        probe, cluster_id = probe_request(subscription.target, token), subscription.source.cluster_id
        candidate = yield from assess_candidate(
            self._node_order, url, timeout_s, probe, cluster_id, needs_majority=True, may_reset=False
        )
        return Move(url, "", None) if probation.record(is_healthy=candidate is Candidate.BETTER) else None

    def _find_move(self, url: NodeUrl, timeout_s: float) -> Generator[Attempt, AttemptResult, Move | None]:
        subscription = self._subscription
        change_count = subscription.change_count  # before the tokens, which the reader sets first
        token, change_token = subscription.token, subscription.change_token
        # Any healthy node is better than an unhealthy one, as it is without a partition.
        is_healthy = not subscription.health.problems
        if is_healthy and subscription.event_count and not token:
            return None  # until the resend has a token, nothing shows which writes the client has seen

        def assess(token: str) -> Generator[Attempt, AttemptResult, Candidate]:
            probe, cluster_id = probe_request(subscription.target, token), subscription.source.cluster_id
            return assess_candidate(
                self._node_order, url, timeout_s, probe, cluster_id, needs_majority=is_healthy
            )

        candidate = yield from assess(token)
        if candidate is Candidate.BETTER or (candidate is Candidate.UNVERIFIED and not is_healthy):
            return Move(url, token, change_count)
        if candidate is not Candidate.BEHIND:
            return None
        # A node that can decode the latest token but not this one has passed several GC horizons since this
        # one was issued, and every member has the writes below a horizon.
        if change_token not in ("", token):
            candidate = yield from assess(change_token)
            if candidate in (Candidate.BETTER, Candidate.UNVERIFIED):
                return Move(url, change_token, change_count)
        digest = subscription.list_digest
        if digest is None or url in self._differing or (yield from assess("")) is not Candidate.BETTER:
            return None
        return (yield from self._compare_lists(url, timeout_s, digest, change_count))

    def _compare_lists(
        self, url: NodeUrl, timeout_s: float, digest: int, change_count: int
    ) -> Generator[Attempt, AttemptResult, Move | None]:
        request = Request("GET", f"{self._subscription.target}&wait=0")
        response = yield from probe_node(self._node_order, url, request, timeout_s)
        if isinstance(response, RequestError) or response.status != 200:
            return None
        with suppress(ValueError, LookupError, TypeError, RecursionError):
            page, key_list = json.loads(response.body), KeyList()
            for event in page["events"]:
                key_list.add(event)
            if page["present"] and page["token"] and key_list.digest == digest:
                return Move(url, str(page["token"]), change_count, page["events"])
        self._differing.add(url)
        return None

    def _warn_if_all_probed(self, unprobed: set[NodeUrl]) -> None:
        subscription = self._subscription
        is_final = self._is_cut_off and not unprobed
        if is_final and (warning := subscription.health.take_warning(subscription.source.url)):
            subscription.log_unhealthy_node(warning)


# -- the search in threads. Like a follower's reader, they use no locks, and end after a fork


class BackgroundSearch(NodeSearch):
    def __init__(self, pool: ConnectionPool, subscription: Subscription[Any], stream: Any) -> None:
        super().__init__(subscription, pool.node_order)
        self._pool = pool
        self._stream = stream
        self._pid = os.getpid()

    def start(self) -> None:
        """Call this before reading the stream. It may wait for up to ``HEAD_START_S``."""
        self.update()
        deadline_s = time.monotonic() + HEAD_START_S
        try:
            while self._needs_head_start and time.monotonic() < deadline_s:
                time.sleep(POLL_INTERVAL_S)
        except BaseException:  # such as Ctrl-C
            self._stream.close()
            raise

    def _spawn(self, url: NodeUrl, unprobed: set[NodeUrl]) -> None:
        if not must_defer_threads():  # the search starts once this process is a running worker
            preload_modules()
            with suppress(RuntimeError):  # the interpreter is exiting, or has too many threads
                _thread.start_new_thread(self._run, (url, unprobed))

    def _is_current(self, unprobed: set[NodeUrl]) -> bool:
        return super()._is_current(unprobed) and self._pid == os.getpid()

    def _run(self, url: NodeUrl, unprobed: set[NodeUrl]) -> None:
        # A probe can outlive the watch, and must then leave no connection in the pool of a closed client.
        timeout_s, credentials = self._pool.timeout_s, self._pool.credentials
        with closing(ConnectionPool(self._node_order, timeout_s=timeout_s, credentials=credentials)) as pool:
            for pause_s in self._pauses_s(url):
                time.sleep(pause_s)
                if not self._is_current(unprobed):
                    return
                if pool.run_attempts(self._probe(url, unprobed, timeout_s)):
                    self._stream.shut_down()
                    return


# -- the search in ``asyncio`` tasks


class AsyncBackgroundSearch(NodeSearch):
    def __init__(self, pool: AsyncConnectionPool, subscription: Subscription[Any], stream: Any) -> None:
        import asyncio

        super().__init__(subscription, pool.node_order)
        self._pool = pool
        self._stream = stream
        self._tasks: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Call this before reading the stream. It may wait for up to ``HEAD_START_S``."""
        import asyncio

        self.update()
        deadline_s = time.monotonic() + HEAD_START_S
        try:
            while self._needs_head_start and time.monotonic() < deadline_s:
                await asyncio.sleep(POLL_INTERVAL_S)
        except asyncio.CancelledError:
            self._stream.close()
            raise

    def stop(self) -> None:
        super().stop()
        while self._tasks:
            self._tasks.pop().cancel()

    def _spawn(self, url: NodeUrl, unprobed: set[NodeUrl]) -> None:
        import asyncio

        self._tasks.append(asyncio.create_task(self._run(url, unprobed)))

    async def _run(self, url: NodeUrl, unprobed: set[NodeUrl]) -> None:
        import asyncio

        for pause_s in self._pauses_s(url):
            await asyncio.sleep(pause_s)
            if not self._is_current(unprobed):
                return
            if await self._pool.run_attempts(self._probe(url, unprobed, self._pool.timeout_s)):
                self._stream.close()
                return
