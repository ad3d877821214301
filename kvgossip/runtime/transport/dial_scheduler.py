"""Decides when to dial a peer that has no link, and limits the rate of all dials."""

import asyncio
from collections.abc import Callable, Iterable

from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.seeds import DialResults, SeedState
from kvgossip.runtime.telemetry.watchdog import CpuStarvation, LoopLag
from kvgossip.runtime.transport.link_opener import LinkOpener
from kvgossip.runtime.transport.peer_state import PeerState

REDIAL_ALL_INTERVAL_S = 1.0
OVERLAP_INTERVAL_S = 2 / 3
"""The interval between overlapping dials to a peer whose packets are dropped.

The kernel also retransmits each SYN after a second, so a healed partition is detected in about a third of a
second.
"""
OVERLAP_SPACING_S = 0.2
"""The minimum gap between overlapping dials across all peers.

Few such dials are needed, because the first success causes all unreachable peers to be redialed.
"""
CONCURRENT_DIALS_MAX = 6
"""The maximum number of concurrent dials to one peer."""
CONNECT_ROUND_TRIPS = 4
CONNECT_S = 0.02
"""A dial counts as hung if it has not connected after this time plus ``CONNECT_ROUND_TRIPS`` round trips."""
DIALS_PER_S_MAX = 64.0
"""The dial rate for all peers together, so that losing hundreds of peers causes no flood."""
HALF_RATE_LAG_S = 0.01
"""The loop lag at which the dial rate is halved. At ten times this lag, it is about a tenth."""
STARVED_S = 0.1
"""A node that waits longer than this for a CPU is *starved*, and its peers are probably slow rather than
partitioned. Lag from its own work, such as merging, does not count."""


class DialScheduler:
    """Decides when to dial a peer that has no link.

    An unreachable peer is redialed about once per second for as long as it is needed. Two rules detect a
    healed partition sooner:

    * If the dials to a peer hang because packets are dropped, *overlapping* dials start without waiting for
      those to time out.
    * When one unreachable peer connects, all the others are dialed immediately, unless they are far and
      wait for their turns (``handshake_pacer.py``).

    Both rules are suspended while the node is starved of CPU time, and all dials share one rate limit.
    Otherwise an overloaded host spends its CPU time on handshakes that finish too late, and the resulting
    suspicions cause more dials. There is no backoff per peer, because it would delay noticing a heal.
    """

    def __init__(
        self, opener: LinkOpener, results: DialResults, *, start_dial: Callable[[PeerState], None]
    ) -> None:
        """``start_dial`` starts one attempt, which must decrement ``dials_in_flight`` when it finishes."""
        self.dial_count = 0
        self._opener = opener
        self._results = results
        self._start_dial = start_dial
        self._loop = asyncio.get_running_loop()
        self._loop_lag = LoopLag()
        self._starvation = CpuStarvation()
        self._budget = DialBudget(self._loop.time(), self._loop_lag)
        self._last_redial_all_s = -REDIAL_ALL_INTERVAL_S
        self._last_overlap_s = -OVERLAP_SPACING_S
        self.is_stopped = False
        """Set at shutdown. No further dials start, but the links stay open to send what is queued."""

    @property
    def lag_s(self) -> float:
        return self._loop_lag.seconds

    def record_lag(self, lag_s: float) -> None:
        """Record that the transport's tick ran ``lag_s`` after its deadline."""
        self._loop_lag.record(lag_s)
        self._starvation.record(lag_s)

    def dial_if_due(self, peer: PeerState, now_s: float) -> None:
        if peer.is_due(now_s):
            self.dial_within_limits(peer, now_s)

    def overlap_if_due(self, peer: PeerState, now_s: float) -> None:
        """Start another dial alongside those that hang, unless this node is starved."""
        is_due = now_s >= max(peer.last_dial_s + OVERLAP_INTERVAL_S, self._last_overlap_s + OVERLAP_SPACING_S)
        if is_due and self._are_dials_hung(peer) and self._starvation.seconds <= STARVED_S:
            self._last_overlap_s = now_s
            self.dial_within_limits(peer, now_s)

    def redial_unreachable(self, peers: Iterable[PeerState], round_trip_s: float) -> None:
        """Dial all unreachable ``peers`` now, because one has reconnected and a partition may have healed.

        ``round_trip_s`` is measured on the new link. Does nothing if this node is starved.
        """
        now_s = self._loop.time()
        if now_s < self._last_redial_all_s + REDIAL_ALL_INTERVAL_S or self._starvation.seconds > STARVED_S:
            return
        self._last_redial_all_s = now_s
        hung_cutoff_s = now_s - CONNECT_S - CONNECT_ROUND_TRIPS * round_trip_s
        for peer in peers:
            if not self.is_unreachable(peer) or not peer.is_needed(now_s):
                continue
            if not peer.is_dialing:
                peer.next_dial_s = now_s
                self.dial_within_limits(peer, now_s)
            elif peer.last_dial_s < hung_cutoff_s and self._are_dials_hung(peer):
                self.dial_within_limits(peer, now_s)

    def admit_side_dial(self, address: Address) -> bool:
        """Charge a side dial to the rate limit. Return False if it must not start."""
        if self.is_stopped or self._starvation.seconds > STARVED_S or self._opener.is_opening(address):
            return False
        return self._budget.take(self._loop.time())

    def is_unreachable(self, peer: PeerState) -> bool:
        """Return True if the link timed out or a dial failed, other than by a rejected handshake."""
        is_failed = peer.link is None and peer.drops_frames
        return is_failed and self._results.get(peer.address).state is not SeedState.REFUSED

    def _are_dials_hung(self, peer: PeerState) -> bool:
        """Return True if ``peer`` is unreachable, and none of its dials in flight has a WebSocket yet."""
        are_all_connecting = 0 < peer.dials_in_flight == self._opener.count_connecting(peer.address)
        return are_all_connecting and self.is_unreachable(peer)

    def dial_within_limits(self, peer: PeerState, now_s: float) -> None:
        if self.is_stopped or self._opener.is_opening(peer.address):
            return
        if peer.dials_in_flight < CONCURRENT_DIALS_MAX and self._budget.take(now_s):
            self.dial_count += 1
            peer.dials_in_flight += 1
            peer.last_dial_s = now_s
            self._start_dial(peer)


class DialBudget:
    """A token bucket that holds one second of dials, and refills more slowly as loop lag grows.

    A dial costs each side 1.5 ms of CPU time. On an overloaded host, responses are late, and unlimited
    retries would consume all remaining CPU.
    """

    def __init__(self, now_s: float, loop_lag: LoopLag) -> None:
        self._tokens = DIALS_PER_S_MAX
        self._refilled_s = now_s
        self._loop_lag = loop_lag

    def take(self, now_s: float) -> bool:
        """Consume a token for one dial. Return False if none is available."""
        rate = DIALS_PER_S_MAX * HALF_RATE_LAG_S / (HALF_RATE_LAG_S + self._loop_lag.seconds)
        refill = (now_s - self._refilled_s) * rate
        self._tokens = min(self._tokens + refill, DIALS_PER_S_MAX)
        self._refilled_s = now_s
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True
