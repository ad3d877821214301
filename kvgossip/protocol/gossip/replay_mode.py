"""Keeps gossip and anti-entropy from duplicating a replay of missed writes (``log_replay.py``).

When a node returns, every peer replays its own writes to it, in batches called *pushes*. A few duplicates do
no harm, but a large backlog needs three measures:

* Its pushes carry a *marker*, which tells the receiver not to gossip them.
* A *wait hint* in the marker (``wait_ms``) announces another push within that time, so that the receiver
  postpones anti-entropy.
* The sender postpones anti-entropy too.
"""

from collections.abc import Sequence
from enum import Enum, auto

from kvgossip.config import Tuning
from kvgossip.protocol.flow_control.congestion_window import CongestionWindow
from kvgossip.protocol.flow_control.retransmission import SLOW_BYTES_PER_MS
from kvgossip.protocol.gossip.pushes import NO_ACK_SEQUENCE
from kvgossip.wire.messages import REPLAY_MARKER, DeliveryConfirmation, InlineEntry, RumorPush

Marker = DeliveryConfirmation
"""On the wire, a marker is a reserved value, ``REPLAY_MARKER``, in the ``confirmation`` field of a push."""


class ReplayMode(Enum):
    PLAIN = auto()
    """A small backlog, which the receiver treats like any other writes."""
    EXCLUSIVE = auto()
    """A large backlog. It is not gossiped, and anti-entropy waits for it."""
    DOUBTFUL = auto()
    """A large backlog for a peer that acknowledged nothing after its previous return.

    It is not gossiped, but anti-entropy keeps running. In an asymmetric partition, a peer may seem to return
    again and again without ever acknowledging a push, which would keep postponing its repair. The first
    acknowledgment switches the mode to ``EXCLUSIVE``.
    """


def choose_mode(*, is_large: bool, was_previous_replay_ignored: bool) -> ReplayMode:
    if not is_large:
        return ReplayMode.PLAIN
    return ReplayMode.DOUBTFUL if was_previous_replay_ignored else ReplayMode.EXCLUSIVE


class ReplayMessages:
    """Builds the messages of a replay to one peer."""

    def __init__(self, tuning: Tuning, window: CongestionWindow, *, supports_wait_hint: bool) -> None:
        """``supports_wait_hint`` is False for release 0.3.0, which would gossip a push with a hint."""
        self._tuning = tuning
        self._window = window
        self._supports_wait_hint = supports_wait_hint

    def uses_wait_hints(self, mode: ReplayMode) -> bool:
        return self._supports_wait_hint and mode is ReplayMode.EXCLUSIVE

    def push(
        self, mode: ReplayMode, sequence: int, entries: Sequence[InlineEntry], size: int, *, is_last: bool
    ) -> RumorPush:
        """Build the push of ``entries``, which total ``size`` bytes."""
        marker = self._marker(mode, size, is_last=is_last)
        return RumorPush(sequence, tuple(entries), offers=(), confirmation=marker)

    def wait_hint(self, next_push_size: int) -> RumorPush:
        """Build an empty push that only asks the peer to postpone anti-entropy until the next one."""
        marker = self._marker_with_wait_hint(next_push_size)
        return RumorPush(NO_ACK_SEQUENCE, entries=(), offers=(), confirmation=marker)

    def _marker(self, mode: ReplayMode, size: int, *, is_last: bool) -> Marker | None:
        """Return a push's marker. The last push has no wait hint, so that anti-entropy can follow it."""
        if mode is ReplayMode.PLAIN:
            return None
        if self.uses_wait_hints(mode) and not is_last:
            return self._marker_with_wait_hint(size)
        return REPLAY_MARKER

    def _marker_with_wait_hint(self, size: int) -> Marker:
        """Announce another push within the gossip timeout plus the transit time of ``size`` bytes."""
        # Assume a slow link, or use the delay that the congestion window has measured if that is longer.
        transit_ms = max(size // SLOW_BYTES_PER_MS, self._window.delay_ms)
        return REPLAY_MARKER._replace(wait_ms=self._tuning.rumor_timeout_ms + transit_ms)
