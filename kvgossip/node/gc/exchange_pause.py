"""Pauses anti-entropy while this node is removing garbage.

From time to time, the cluster agrees on which tombstones and expired data may be removed. That agreement is
called a GC horizon. All nodes then scan for the same rows at about the same time. Anti-entropy would report
the rows that only one side has removed as differences, so it waits until the scan has finished.

A scan that stalls must not block repair, so the pause has a timeout, which each step of a scan restarts.
"""

from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon

EXCHANGE_PAUSE_MS_MAX = 30_000
"""How long a scan that makes no progress may keep anti-entropy paused."""


class ExchangePause:
    def __init__(self) -> None:
        self.is_active = False
        self._timeout_at_ms = 0
        self._horizon_id = INITIAL_HORIZON.id
        """The horizon that was in effect at the last ``update``."""

    def restart_timeout(self, now_ms: int) -> None:
        self._timeout_at_ms = now_ms + EXCHANGE_PAUSE_MS_MAX

    def update(self, horizon_id: int, now_ms: int, *, is_scanning: bool) -> None:
        """Start or end the pause. The collector calls this whenever its timer fires."""
        self._horizon_id = horizon_id
        self.is_active = is_scanning and now_ms < self._timeout_at_ms
        if not is_scanning:
            self.restart_timeout(now_ms)  # the next scan gets the full time

    def must_start_early(self, horizon: GcHorizon) -> bool:
        """Return True if ``horizon`` is new, and the pause cannot wait for the next ``update``.

        An exchange can start after this node adopts a horizon, but before the collector's next timer.

        That is harmful once the horizon lets peers remove the TTL of an expired set along with its elements.
        If this node was away and still has the elements, it must delete them before any exchange. Without the
        TTL, they would look live to the peers, which would store them again.
        """
        is_new = horizon.id != self._horizon_id
        return is_new and horizon.allows_removing_collection_ttls
