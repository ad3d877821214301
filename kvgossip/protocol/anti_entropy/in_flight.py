"""Tracks the outstanding requests of an anti-entropy session and retransmits lost ones.

The initiator (``initiator.py``) opens a session with ``ExchangeOpen``, finds differences with ``Compare``,
pulls entries with ``Fetch``, pushes them with ``Give``, and ends with ``ClockShare``, in which the nodes
tell each other which writes they have. A ``Give`` only *offers* a large entry, which the peer then fetches.

A timeout cannot distinguish a lost response from one that is queued on a slow link, and a spurious
retransmission slows that link further. After a timeout the session therefore sends a loss probe, as TCP does
(RFC 8985): an empty ``Fetch`` or ``Give``, which every release supports. The transport has one send queue
for ``Give`` and another for ``Compare`` and ``Fetch``, and keeps the order within each. If a probe gets a
response and an earlier request in the same queue has none, that request was lost and is resent.

For example, request 7 times out, so probe 8 is sent. On a slow link, response 7 arrives before response 8,
and nothing is resent. If response 8 arrives first, request 7 or its response was lost, and 7 is resent.

A timeout resends without a probe in two cases: the request is a small *control* request (``ExchangeOpen`` or
``ClockShare``), or its previous copy was proven lost.

Probes also act as keepalives while this node waits for its disk, for large entries or for its bandwidth
limit.

``session_timeout.py`` decides when to give up on the peer.

Invariant: at most ``exchange_requests_max`` requests are waiting for a response or for its merge.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Key
from kvgossip.protocol.anti_entropy.request_window import (
    UNLIMITED,
    PeerLink,
    RequestWindow,
    WindowReservation,
)
from kvgossip.protocol.anti_entropy.session_timeout import SessionTimeout
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import (
    ClockShare,
    Compare,
    ExchangeOpen,
    ExchangeRequest,
    ExchangeResponse,
    Fetch,
    Fetched,
    Give,
    Given,
)

KEEPALIVE_MS = 1_500
"""The longest pause between sends.

After twice this time, the peer would consider the session inactive and admit other sessions in its place.
"""
OPENING_SEQUENCE = 0
SENDS_MAX = 32
"""The most transmissions of one request to a peer that responds only to the probes.

After that, the peer is assumed never to respond to the request, and the session fails.
"""
OFFER_TIMEOUTS = 3
"""The peer responds to a ``Give`` that offers a large entry only after fetching the entry.

The ``Give`` is not considered lost until the peer has requested no chunk for this many timeouts.
"""
PROBES_MAX = 128
"""The most unanswered probes that are remembered. The oldest is forgotten first."""

KeysByHash = Mapping[int, Key]
"""The local keys that a request concerns, by their hashes in the Merkle tree.

They are only stored here. ``merkle_diff.py`` compares them with the response, to detect hash collisions.
"""
NO_KEYS: KeysByHash = {}


@dataclass(slots=True)
class PendingRequest:
    """A request that awaits its response or, if ``is_merging``, the commit of the returned entries."""

    message: ExchangeOpen | ExchangeRequest
    local_keys: KeysByHash
    sent_ms: int
    """When it was first sent."""
    reservation: WindowReservation | None
    """Its share of the congestion window. None for ``ExchangeOpen`` and ``ClockShare``, which bypass it."""
    first_probe_sequence: int
    """Probes from this sequence number on followed the request's latest copy, and can prove its loss."""
    send_count: int = 1
    skips_next_probe: bool = False
    """True after a proven loss. The link is lossy, so the next timeout resends without probing first."""
    is_merging: bool = False

    @property
    def is_control(self) -> bool:
        """True for ``ExchangeOpen`` and ``ClockShare``, the small requests that begin and end a session."""
        return self.reservation is None

    @property
    def offered_keys(self) -> list[Key]:
        return [offer.key for offer in self.message.offers] if isinstance(self.message, Give) else []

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


class InFlightRequests:
    """The requests of one session, by sequence number."""

    def __init__(self, peer: Address, session: int, *, tuning: Tuning, outbox: Outbox, now_ms: int) -> None:
        self._peer = peer
        self._session = session
        self._tuning = tuning
        self._outbox = outbox
        self._requests: dict[int, PendingRequest] = {}
        self._probe_sent_ms: dict[int, int] = {}
        """When each unanswered probe was sent, by sequence number."""
        self._retry_at_ms = now_ms
        """When to probe or retransmit, unless a response arrives first."""
        self._last_sent_ms = now_ms
        self.session_timeout = SessionTimeout(tuning, now_ms)
        self._fetching_until_ms = now_ms
        """Until then the peer is assumed to be fetching the large entries that it was offered."""
        self.next_sequence = OPENING_SEQUENCE
        self.window = RequestWindow(tuning, UNLIMITED, round_trip_ms=0)
        """The congestion window. ``handle_opened`` replaces it once the round-trip time is known."""

    @property
    def is_empty(self) -> bool:
        return not self._requests

    @property
    def is_full(self) -> bool:
        """True if no request may be sent: the window is used up, or too many responses await their merge."""
        if len(self._requests) >= self.window.requests_max or not self.window.has_capacity:
            return True
        pending_merges = sum(request.is_merging for request in self._requests.values())
        return pending_merges >= self.window.pending_merges_max

    @property
    def is_comparing(self) -> bool:
        """True while an outstanding ``Compare`` may reveal further differences."""
        return any(isinstance(request.message, Compare) for request in self._requests.values())

    def send(
        self, message: ExchangeOpen | ExchangeRequest, now_ms: int, local_keys: KeysByHash = NO_KEYS
    ) -> None:
        """Send a message that was built with ``next_sequence``."""
        if not self._unanswered():
            self.session_timeout.start_waiting(now_ms)
            self._restart_retry_timer(now_ms)
        reservation = None
        if not isinstance(message, ExchangeOpen | ClockShare):
            reservation = self.window.reserve(message, now_ms)
        request = PendingRequest(
            message, local_keys, now_ms, reservation, first_probe_sequence=self.next_sequence
        )
        self._requests[self.next_sequence] = request
        self.next_sequence += 1
        self._transmit(message, now_ms)
        if request.offered_keys:
            # Under a bandwidth limit, allow for the time that the offered entries take at that rate.
            bandwidth = self.window.bandwidth
            self._expect_fetching(
                now_ms if bandwidth is None else max(now_ms, bandwidth.sent.available_at_ms)
            )

    def handle_opened(self, link: PeerLink, now_ms: int, *, missing_count: int) -> None:
        """Size the window once the peer has responded to ``ExchangeOpen``.

        ``missing_count`` is the difference between the nodes' row counts, a lower bound on the transfer.
        """
        opening = self._requests.pop(OPENING_SEQUENCE)
        round_trip_ms = now_ms - opening.sent_ms
        self.window = RequestWindow(
            self._tuning, link, round_trip_ms=round_trip_ms, missing_count=missing_count
        )
        self.session_timeout.record_response(now_ms)

    def match_response(self, response: ExchangeResponse, now_ms: int) -> PendingRequest | None:
        """Return the request that ``response`` belongs to. The caller must ``remove`` it later.

        Return None if the response is late, is a duplicate, or belongs to a probe.
        """
        probed_ms = self._probe_sent_ms.pop(response.sequence, None)
        if probed_ms is not None:
            self.session_timeout.record_response(now_ms)
            self._resend_lost(response, probed_ms, now_ms)
            return None
        request = self._requests.get(response.sequence)
        if request is None or request.is_merging:
            return None
        self.session_timeout.record_response(now_ms)
        self._restart_retry_timer(now_ms)
        if request.reservation is not None:
            # The delay is no RTT sample if the request was resent, or the peer first had to fetch chunks.
            is_sample = request.send_count == 1 and not request.offered_keys
            elapsed_ms = now_ms - request.sent_ms if is_sample else None
            self.window.release(
                request.reservation, request.message, response, elapsed_ms=elapsed_ms, now_ms=now_ms
            )
        return request

    def remove(self, sequence: int) -> bool:
        """Remove a request that is done. False if it had been removed before."""
        return self._requests.pop(sequence, None) is not None

    def handle_chunk_requested(self, key: Key, now_ms: int) -> None:
        """Count a chunk request as progress if this session offered the entry."""
        if any(key in request.offered_keys for request in self._requests.values()):
            self.session_timeout.record_response(now_ms)
            self._expect_fetching(now_ms)

    def handle_connected(self, now_ms: int) -> None:
        """After a reconnect, probe immediately for requests that were lost with the old connection."""
        if self._is_repairing:
            self._retry_at_ms = min(self._retry_at_ms, now_ms)

    def handle_timer(self, now_ms: int) -> bool:
        """Probe or retransmit if a timeout has expired. Return False if the session should fail."""
        unanswered = self._unanswered()
        if unanswered and now_ms >= self._give_up_deadline_ms(unanswered):
            return False
        if unanswered and now_ms >= self._retry_at_ms:
            self._handle_response_timeout(unanswered, now_ms)
        elif self._is_repairing and now_ms >= self._last_sent_ms + KEEPALIVE_MS:
            self._probe(unanswered, now_ms)
        # Control requests are resent without probes, so only the session timeout limits them.
        return all(request.send_count <= SENDS_MAX for request in unanswered if not request.is_control)

    def next_deadline_ms(self) -> int:
        unanswered = self._unanswered()
        deadlines = [self._retry_at_ms, self._give_up_deadline_ms(unanswered)] if unanswered else []
        if self._is_repairing:
            deadlines.append(self._last_sent_ms + KEEPALIVE_MS)
        return min(deadlines)

    def check_invariants(self) -> None:
        assert len(self._requests) <= self._tuning.exchange_requests_max
        assert len(self._probe_sent_ms) <= PROBES_MAX

    @property
    def _is_repairing(self) -> bool:
        """True between the opening and closing requests, each of which is the only one in flight."""
        return not any(request.is_control for request in self._requests.values())

    def _unanswered(self) -> list[PendingRequest]:
        return [request for request in self._requests.values() if not request.is_merging]

    def _expect_fetching(self, from_ms: int) -> None:
        """Give the peer ``OFFER_TIMEOUTS`` timeouts from ``from_ms`` to request a chunk of an offer."""
        until_ms = from_ms + OFFER_TIMEOUTS * self._tuning.exchange_timeout_ms
        self._fetching_until_ms = max(self._fetching_until_ms, until_ms)

    def _give_up_deadline_ms(self, unanswered: list[PendingRequest]) -> int:
        """Return the time at which the session fails if nothing more arrives from the peer."""
        reservations = [request.reservation for request in unanswered if request.reservation]
        # A large request or response takes longer on a slow link, so it extends the deadline.
        sizes = [reservation.largest_message_bytes for reservation in reservations]
        return self.session_timeout.deadline_ms(
            is_opening=OPENING_SEQUENCE in self._requests, largest_batch_bytes=max(sizes, default=0)
        )

    def _restart_retry_timer(self, now_ms: int) -> None:
        self._retry_at_ms = now_ms + self._tuning.exchange_timeout_ms

    def _handle_response_timeout(self, unanswered: list[PendingRequest], now_ms: int) -> None:
        self._restart_retry_timer(now_ms)
        oldest = unanswered[0]
        if oldest.is_control or oldest.skips_next_probe:
            self._resend(oldest, now_ms, skips_next_probe=False)
        else:
            self._probe(unanswered, now_ms)

    def _probe(self, unanswered: list[PendingRequest], now_ms: int) -> None:
        """Probe the send queue of ``Fetch``, and also that of ``Give`` if a ``Give`` is unanswered."""
        self._send_probe(Fetch(self._session, self.next_sequence, ranges=b"", after=b""), now_ms)
        if any(isinstance(request.message, Give) for request in unanswered):
            self._send_probe(Give(self._session, self.next_sequence, entries=(), offers=()), now_ms)

    def _send_probe(self, probe: Fetch | Give, now_ms: int) -> None:
        if len(self._probe_sent_ms) == PROBES_MAX:
            del self._probe_sent_ms[next(iter(self._probe_sent_ms))]
        self._probe_sent_ms[probe.sequence] = now_ms
        self.next_sequence += 1
        self._transmit(probe, now_ms)

    def _resend_lost(self, response: ExchangeResponse, probed_ms: int, now_ms: int) -> None:
        """Retransmit the requests whose responses should have arrived before this probe response."""
        for request in self._unanswered():
            if not request.was_overtaken_by(response):
                continue
            # A ``Give`` with offers is answered out of order, once its entries are fetched. The probe
            # therefore proves no loss, and the ``Give`` is resent only if the peer has stopped fetching.
            is_loss_proven = not request.offered_keys
            has_stopped_fetching = probed_ms >= self._fetching_until_ms
            if is_loss_proven or has_stopped_fetching:
                self._resend(request, now_ms, skips_next_probe=is_loss_proven)
                self._restart_retry_timer(now_ms)

    def _resend(self, request: PendingRequest, now_ms: int, *, skips_next_probe: bool) -> None:
        request.send_count += 1
        request.skips_next_probe = skips_next_probe
        request.first_probe_sequence = self.next_sequence
        self._transmit(request.message, now_ms)

    def _transmit(self, message: ExchangeOpen | ExchangeRequest, now_ms: int) -> None:
        self._last_sent_ms = now_ms
        self._outbox.send(self._peer, message)
