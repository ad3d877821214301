"""Runs a ``NodeSearch`` in threads. Like a follower's reader, they use no locks, and end after a fork."""

import _thread
import os
import time
from contextlib import closing, suppress
from typing import Any

from kvgossip.client.following import node_search
from kvgossip.client.following.node_search import NodeSearch
from kvgossip.client.following.subscription import Subscription
from kvgossip.client.fork import is_uwsgi_loader
from kvgossip.client.fork_guard import preload_modules
from kvgossip.client.http.pool import ConnectionPool
from kvgossip.client.nodes.node_url import NodeUrl

POLL_INTERVAL_S = 0.005


class BackgroundSearch(NodeSearch):
    def __init__(self, pool: ConnectionPool, subscription: Subscription[Any], stream: Any) -> None:
        super().__init__(subscription, pool.node_order)
        self._pool = pool
        self._stream = stream
        self._pid = os.getpid()

    def start(self) -> None:
        """Call this before reading the stream. It may wait for up to ``HEAD_START_S``."""
        self.update()
        deadline_s = time.monotonic() + node_search.HEAD_START_S
        try:
            while self._needs_head_start and time.monotonic() < deadline_s:
                time.sleep(POLL_INTERVAL_S)
        except BaseException:  # such as Ctrl-C
            self._stream.close()
            raise

    def _spawn(self, url: NodeUrl, unprobed: set[NodeUrl]) -> None:
        if not is_uwsgi_loader():  # it must run no thread when it forks, and its workers search anyway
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
