"""Tells the receivers of the replication log which writes have reached every peer.

The *replication log* is this node's queue of recent writes, which it pushes to its peers in order.

Suppose that this node pushes a write to B and C. B would normally gossip it, in case this node fails before
it reaches C. To spare that traffic, each push carries a ``DeliveryConfirmation``, which says "all my live
peers have acknowledged the log positions from x to y". It includes a fingerprint (hash) of the live members.
If B sees the same members, it does not gossip those writes (``deferred_rumors.py``).

If no push follows soon after the acknowledgments, an empty push carries the confirmation.

Each peer has a ``LogCursor`` with three log positions: ``start``, where the peer joined or skipped ahead;
``acked``, up to which it has acknowledged; and ``confirmation_sent_up_to``, the end of the last confirmed
range.
"""

from collections.abc import Mapping

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.protocol.gossip.log_cursor import LogCursor
from kvgossip.protocol.gossip.pushes import NO_ACK_SEQUENCE
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import NOT_ALL_REACHABLE, DeliveryConfirmation, RumorPush

WAIT_ROUND_TRIPS = 4
"""Peers are asked to wait for a delivery confirmation for this many round trips to the slowest peer."""
CONFIRM_DELAY_DIVISOR = 5
"""A confirmation waits ``rumor_interval_ms`` divided by this for a push to piggyback on."""


class LogConfirmations:
    def __init__(self, tuning: Tuning, outbox: Outbox, first_position: int) -> None:
        self._tuning = tuning
        self._outbox = outbox
        self._cursors: Mapping[Address, LogCursor] = {}
        self._members_fingerprint = NOT_ALL_REACHABLE
        self.acked_by_all = first_position
        """All live peers have acknowledged the log up to this position."""
        self.due_ms: int | None = None
        """When to send the latest confirmation to the peers that no push has carried it to."""

    def set_peers(self, cursors: Mapping[Address, LogCursor], members_fingerprint: int) -> None:
        self._cursors = cursors
        self._members_fingerprint = members_fingerprint

    def update(self, log_end: int, now_ms: int) -> None:
        """Recompute ``acked_by_all``, and schedule a confirmation if it has advanced."""
        acked_by_all = min((cursor.acked for cursor in self._cursors.values()), default=log_end)
        # A single peer has no other node to gossip to, so it needs no confirmation.
        if acked_by_all > self.acked_by_all and self.due_ms is None and len(self._cursors) > 1:
            self.due_ms = now_ms + self._tuning.rumor_interval_ms // CONFIRM_DELAY_DIVISOR
        self.acked_by_all = acked_by_all

    def build(self) -> DeliveryConfirmation:
        """Return the range of positions that every live peer has acknowledged.

        It begins at the highest ``start``, because that peer may lack earlier entries. While pushes to some
        peer are being lost, nothing is confirmed, and ``NOT_ALL_REACHABLE`` makes the receivers gossip.
        """
        cursors = self._cursors.values()
        if any(cursor.timeouts for cursor in cursors):
            return DeliveryConfirmation(NOT_ALL_REACHABLE, acked_from=0, acked_to=0)
        wait_ms = WAIT_ROUND_TRIPS * max(cursor.round_trip_ms for cursor in cursors)
        return DeliveryConfirmation(
            self._members_fingerprint, max(cursor.start for cursor in cursors), self.acked_by_all, wait_ms
        )

    def handle_timer(self, now_ms: int, *, is_push_coming: bool) -> None:
        """Send the confirmation if it is due, unless a push to every peer is about to carry it."""
        if self.due_ms is not None and self.due_ms <= now_ms:
            self.due_ms = None
            if not is_push_coming:
                self._send_confirmations()

    def _send_confirmations(self) -> None:
        """Send an empty push to each peer that has not received the latest delivery confirmation.

        ``NO_ACK_SEQUENCE`` tells the peer not to acknowledge it.
        """
        if len(self._cursors) < 2:  # a single peer has no other node to gossip to
            return
        confirmation = self.build()
        for address, cursor in self._cursors.items():
            # Send only a range that is nonempty and new to the peer.
            if confirmation.acked_to > max(confirmation.acked_from, cursor.confirmation_sent_up_to):
                cursor.confirmation_sent_up_to = confirmation.acked_to
                self._outbox.send(
                    address, RumorPush(NO_ACK_SEQUENCE, entries=(), offers=(), confirmation=confirmation)
                )
