"""One outstanding request of an anti-entropy session, and the rules for resending it.

A request compares hash ranges (``Compare``), pulls entries (``Fetch``), pushes entries (``Give``), or opens
or closes the session. If its response is overdue, the link may merely be slow. ``in_flight.py`` therefore
sends a *probe*, an empty request. If the response to the probe arrives first, the request was lost.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from kvgossip.model.ids import Key
from kvgossip.protocol.anti_entropy.request_window import WindowReservation
from kvgossip.wire.messages import ExchangeOpen, ExchangeRequest, ExchangeResponse, Fetched, Give, Given

SENDS_MAX = 32
"""The most transmissions of one request to a peer that responds only to the probes.

After that, the peer is assumed never to respond to the request, and the session fails.
"""

KeysByHash = Mapping[int, Key]
"""Keys by their hashes in the Merkle tree."""
NO_KEYS: KeysByHash = {}


@dataclass(slots=True)
class PendingRequest:
    """A request that awaits its response or, if ``is_merging``, the commit of the returned entries."""

    message: ExchangeOpen | ExchangeRequest
    local_keys: KeysByHash
    """This node's keys at the hashes that the request names, to compare with those in the response."""
    sent_ms: int
    """When it was first sent."""
    reservation: WindowReservation | None
    """Its share of the congestion window. None for ``ExchangeOpen`` and ``ClockShare``, which bypass it."""
    first_probe_sequence: int
    """Probes from this sequence number on followed the request's latest copy, and can prove its loss."""
    send_count: int = 1
    was_previous_copy_lost: bool = False
    """True if the latest copy was sent because a probe proved a loss."""
    is_merging: bool = False

    @property
    def is_control(self) -> bool:
        """True for ``ExchangeOpen`` and ``ClockShare``, the small requests that begin and end a session."""
        return self.reservation is None

    @property
    def offered_keys(self) -> list[Key]:
        """The keys of large pushed entries, which the peer must fetch in chunks before it responds."""
        return [offer.key for offer in self.message.offers] if isinstance(self.message, Give) else []

    @property
    def needs_probe_before_resend(self) -> bool:
        """False if a timeout is reason enough: the request is small, or the link has just proved lossy."""
        return not self.is_control and not self.was_previous_copy_lost

    @property
    def is_out_of_retries(self) -> bool:
        # Control requests are resent without probes, so only the session timeout limits them.
        return self.send_count > SENDS_MAX and not self.is_control

    def record_resend(self, next_sequence: int, *, is_loss_proven: bool) -> None:
        self.send_count += 1
        self.was_previous_copy_lost = is_loss_proven
        self.first_probe_sequence = next_sequence

    def round_trip_sample_ms(self, answered_ms: int) -> int | None:
        """Return the delay of the response, or None if a resend or a fetch of chunks has distorted it."""
        return answered_ms - self.sent_ms if self.send_count == 1 and not self.offered_keys else None

    def was_overtaken_by(self, probe_response: ExchangeResponse) -> bool:
        """Return True if the answered probe was sent after this request, through the same send queue.

        Order is kept only within a send queue. ``Give`` has its own, so only the response to a ``Give`` probe
        (``Given``) can overtake it. ``Compare`` and ``Fetch`` are overtaken by ``Fetched``.
        """
        if self.is_control:
            return False
        response_type_of_queue = Given if isinstance(self.message, Give) else Fetched
        is_same_queue = isinstance(probe_response, response_type_of_queue)
        return is_same_queue and self.first_probe_sequence <= probe_response.sequence
