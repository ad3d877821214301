"""Decides whether writes go to another zone directly or through a *relay*, a third zone.

Suppose that this node pushes writes to zone B, which stays silent. The node probes B, and asks a few other
zones whether they can reach B (``RouteAsk``). Each asked zone sends B a probe of its own, and responds once B
has acknowledged it. If zone C responds while B is still silent, the link is at fault rather than the
receiving node in B, and C becomes the relay. If B is merely slow, it is just as slow to answer C. No relay is
then chosen, and B is not sent a second copy of the writes.

Any frame from B restores the direct route. This module holds only the state and the timer of a route.
``relay_selector.py`` sends the messages.
"""

from collections.abc import Sequence
from enum import Enum, auto

from kvgossip.config import Tuning
from kvgossip.model.ids import Address

SEARCH_AFTER_INTERVALS = 2
"""The search for a relay starts after a silence of this many gossip intervals (``rumor_interval_ms``)."""
SEARCH_AFTER_ROUND_TRIPS = 3
"""A link that is known to work may stay silent for this many round trips longer."""
CANDIDATES_PER_ATTEMPT = 3
"""How many zones are asked per attempt. Attempts are ``rumor_timeout_ms`` apart."""
DIRECT_PROBE_MS = 10_000
"""How often the direct link is probed while a relay is in use."""


class RouteState(Enum):
    NORMAL = auto()
    """No relay is used or sought. While a response is expected, the timer says when to start a search."""
    SEARCHING = auto()
    """The zone is silent, and a relay is being sought. The timer says when to ask the next candidates."""
    RELAYED = auto()
    """A relay forwards the writes. The timer says when to test the direct link again."""


class ZoneRoute:
    """The route from this node to one other zone."""

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self.state = RouteState.NORMAL
        self.relay: str | None = None
        """The name of the zone that forwards the writes, or None unless the state is ``RELAYED``."""
        self.heard_ms: int | None = None
        """When the last frame from the zone arrived, or None if the link is not known to work."""
        self.deadline_ms: int | None = None
        """When the timer expires, or None if it is stopped."""
        self._round_trip_ms = 0
        self._attempt_count = 0

    def is_timer_due(self, now_ms: int) -> bool:
        return self.deadline_ms is not None and self.deadline_ms <= now_ms

    def record_send_failed(self) -> None:
        """Stop assuming that the link works, so that the next search for a relay starts sooner."""
        self.heard_ms = None

    def expect_response(self, now_ms: int, *, transit_ms: int = 0) -> None:
        """Start the search timer, unless it is running. ``transit_ms`` is the time to transmit a large batch.

        The search for a relay begins when the timer expires. A link that is not known to work (``heard_ms``
        is None) gets no allowance for round trips or transit.
        """
        if self.deadline_ms is None:
            self.deadline_ms = now_ms + SEARCH_AFTER_INTERVALS * self._tuning.rumor_interval_ms
            if self.heard_ms is not None:
                self.deadline_ms += SEARCH_AFTER_ROUND_TRIPS * self._round_trip_ms + transit_ms

    def record_round_trip(self, round_trip_ms: int) -> None:
        """Update the moving average of the round-trip time, in which the new sample counts half."""
        self._round_trip_ms = (self._round_trip_ms + round_trip_ms) // 2

    def start_search_attempt(self, candidates: Sequence[Address], now_ms: int) -> list[Address]:
        """Start an attempt, and return the candidates to ask. Successive attempts rotate through them.

        The ``candidates`` are nodes in third zones that could become the relay.
        """
        first = self._attempt_count * CANDIDATES_PER_ATTEMPT % max(len(candidates), 1)
        self.state = RouteState.SEARCHING
        self._attempt_count += 1
        self.deadline_ms = now_ms + self._tuning.rumor_timeout_ms
        return [*candidates[first:], *candidates[:first]][:CANDIDATES_PER_ATTEMPT]

    def use_relay(self, relay: str, now_ms: int) -> None:
        self.state = RouteState.RELAYED
        self.relay = relay
        self._attempt_count = 0
        self.schedule_direct_probe(now_ms)

    def schedule_direct_probe(self, now_ms: int) -> None:
        self.deadline_ms = now_ms + DIRECT_PROBE_MS

    def use_direct_link(self) -> None:
        """Return to the normal state: drop the relay, end any search and stop the timer."""
        self.state = RouteState.NORMAL
        self.relay = None
        self.deadline_ms = None
        self._attempt_count = 0
