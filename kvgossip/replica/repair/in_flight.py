"""Tracks the outstanding requests of a session, retransmits lost ones, and gives up on a silent peer.

The *control* requests, ``ExchangeOpen``, ``DeltaOpen`` and ``ClockShare``, are simply resent after a timeout.
For the others, a timeout cannot distinguish a lost response from one that is queued on a slow link, and a
spurious retransmission slows that link further. The session therefore first sends a *loss probe*, as TCP does
(RFC 8985): an empty ``Fetch`` or ``Give``, which every release supports.

For example, request 7 times out, so loss probe 8 is sent. On a slow link, response 7 arrives before response
8, and nothing is resent. If response 8 arrives first, request 7 or its response was lost, and 7 is resent.
The link is then known to be lossy, so if that copy times out too, it is resent without a loss probe.

There are three timers:

    give-up      the peer has been silent for too long (``SessionTimeout``)        fail the session
    retry        no response has arrived for ``exchange_timeout_ms``               loss probe or resend
    keepalive    nothing was sent for ``KEEPALIVE_MS``                             loss probe

Invariant: at most ``exchange_requests_max`` requests are waiting for a response or for its merge.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Key
from kvgossip.replica.flow_control.repair_limits import UNKNOWN_LINK, PeerLink
from kvgossip.replica.flow_control.retransmission import STALL_MS_MAX
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.repair.request_window import RequestWindow, WindowReservation
from kvgossip.wire.messages import (
    ClockShare,
    Compare,
    DeltaOpen,
    ExchangeOpen,
    ExchangeRequest,
    ExchangeResponse,
    Fetch,
    Fetched,
    Give,
    Given,
)

OPENING_SEQUENCE = 0

KEEPALIVE_MS = 1_500
"""The longest pause between sends while this node waits for its disk, large entries or a bandwidth limit.

After twice this time, the peer would consider the session inactive and admit other sessions in its place.
"""

SENDS_MAX = 32
"""The most transmissions of one request to a peer that responds only to the probes.

After that, the peer is assumed never to respond to the request, and the session fails.
"""
PROBES_MAX = 128
"""The most unanswered probes that are remembered. The oldest is forgotten first."""
OFFER_TIMEOUTS = 3
"""After this many timeouts without a chunk request, the peer has stopped fetching large entries."""

type KeysByHash = Mapping[int, Key]
NO_KEYS: KeysByHash = frozendict()


@dataclass(slots=True)
class PendingRequest:
    """A request that awaits its response or, if ``is_merging``, the commit of the returned entries."""

    message: ExchangeOpen | ExchangeRequest
    local_keys: KeysByHash
    """This node's keys at the hashes that the request names, to compare with those in the response."""
    sent_ms: int
    """When it was first sent."""
    reservation: WindowReservation | None
    """Its share of the congestion window. None for the control requests, which bypass it."""
    first_probe_sequence: int
    """Probes from this sequence number on followed the request's latest copy, and can prove its loss."""
    send_count: int = 1
    was_previous_copy_lost: bool = False
    """True if the latest copy was sent because a probe proved a loss."""
    is_merging: bool = False
    is_released: bool = False
    """True once its share of the window is free again."""

    @property
    def is_control(self) -> bool:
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


class InFlightRequests:
    def __init__(self, peer: Address, session: int, *, tuning: Tuning, outbox: Outbox, now_ms: int) -> None:
        self._peer = peer
        self._session = session
        self._tuning = tuning
        self._outbox = outbox
        self._requests: dict[int, PendingRequest] = {}
        self._probe_sent_ms: dict[int, int] = {}
        """When each unanswered probe was sent, by sequence number."""
        self._retry_at_ms = now_ms
        self._keepalive_at_ms = now_ms + KEEPALIVE_MS
        self.session_timeout = SessionTimeout(tuning, now_ms)
        self._offers = _OfferProgress(tuning, now_ms)
        self.next_sequence = OPENING_SEQUENCE
        self.window = RequestWindow(tuning, UNKNOWN_LINK, round_trip_ms=0)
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
        """Send a message that was built with ``next_sequence``. ``local_keys`` is kept for its response."""
        if not self._unanswered():
            self.session_timeout.start_waiting(now_ms)
            self._restart_retry_timer(now_ms)
        reservation = None
        if not isinstance(message, ExchangeOpen | DeltaOpen | ClockShare):
            reservation = self.window.reserve(message, now_ms)
        # Requests and probes share one numbering. Only a probe sent from now on can prove this request lost.
        request = PendingRequest(
            message, local_keys, now_ms, reservation, first_probe_sequence=self.next_sequence
        )
        self._requests[self.next_sequence] = request
        self.next_sequence += 1
        self._transmit(message, now_ms)
        if request.offered_keys:
            self._offers.expect_chunk_request(self.window.all_sent_by_ms(now_ms))

    def handle_opened(self, link: PeerLink, now_ms: int, *, missing_count: int) -> None:
        """Size the window once the peer has responded to ``ExchangeOpen``."""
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
            self.window.handle_probe_response(response.sequence, now_ms)
            self._resend_lost(response, probed_ms, now_ms)
            return None
        request = self._requests.get(response.sequence)
        if request is None or request.is_merging:
            return None
        self.session_timeout.record_response(now_ms)
        self._restart_retry_timer(now_ms)
        self._release(request, response, now_ms)
        return request

    def handle_early_ack(self, sequence: int, now_ms: int) -> None:
        """Free the window of a push that waits for the peer's disk. It still counts as a request."""
        request = self._requests.get(sequence)
        if request is not None and isinstance(request.message, Give):
            self._release(request, Given(self._session, sequence, rejected_count=0), now_ms)

    def remove(self, sequence: int) -> bool:
        """Remove a request that is done. False if it had been removed before."""
        return self._requests.pop(sequence, None) is not None

    def handle_chunk_requested(self, key: Key, now_ms: int) -> None:
        """Count a chunk request as progress if this session offered the entry."""
        if any(key in request.offered_keys for request in self._requests.values()):
            self.session_timeout.record_response(now_ms)
            self._offers.expect_chunk_request(now_ms)
        else:
            self._offers.record_other_request(now_ms)

    def handle_connected(self, now_ms: int) -> None:
        """Probe for requests that were lost with the old connection.

        The retry timer would not do, because a response that arrives before it fires restarts it.
        """
        if self._is_repairing and (unanswered := self._unanswered()):
            self._probe(unanswered, now_ms)

    def handle_reconnected(self, now_ms: int) -> None:
        """Retry a control request too. On a first connection, it would merely have been queued."""
        if not self._is_repairing:
            self._retry_at_ms = min(self._retry_at_ms, now_ms)

    def handle_timer(self, now_ms: int) -> bool:
        """Probe or retransmit if a timeout has expired. Return False if the session should fail."""
        unanswered = self._unanswered()
        if unanswered and now_ms >= self._give_up_deadline_ms(unanswered):
            return False
        if unanswered and now_ms >= self._retry_at_ms:
            self._handle_response_timeout(unanswered, now_ms)
        elif self._is_repairing and now_ms >= self._keepalive_at_ms:
            self._probe(unanswered, now_ms)
        return not any(request.is_out_of_retries for request in unanswered)

    def next_deadline_ms(self) -> int:
        unanswered = self._unanswered()
        deadlines = [self._retry_at_ms, self._give_up_deadline_ms(unanswered)] if unanswered else []
        if self._is_repairing:
            deadlines.append(self._keepalive_at_ms)
        return min(deadlines)

    def check_invariants(self) -> None:
        assert len(self._requests) <= self._tuning.exchange_requests_max
        assert len(self._probe_sent_ms) <= PROBES_MAX

    @property
    def _is_repairing(self) -> bool:
        """True between the control requests, each of which is the only one in flight."""
        return not any(request.is_control for request in self._requests.values())

    def _release(self, request: PendingRequest, response: ExchangeResponse, now_ms: int) -> None:
        if request.reservation is not None and not request.is_released:
            request.is_released = True
            elapsed_ms = request.round_trip_sample_ms(now_ms)
            self.window.release(
                request.reservation, request.message, response, elapsed_ms=elapsed_ms, now_ms=now_ms
            )
            # An offer stays unanswered for as long as its chunks take.
            can_drain = not any(other.offered_keys for other in self._requests.values())
            if self.window.try_start_probe(self.next_sequence, now_ms, can_drain=can_drain):
                self._probe([], now_ms)

    def _unanswered(self) -> list[PendingRequest]:
        return [request for request in self._requests.values() if not request.is_merging]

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
        if oldest.needs_probe_before_resend:
            self._probe(unanswered, now_ms)
        else:
            self._resend(oldest, now_ms, is_loss_proven=False)

    def _probe(self, unanswered: list[PendingRequest], now_ms: int) -> None:
        """Send a loss probe. ``Give`` needs a second one, because it has its own queue in the transport."""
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
        """Retransmit the requests that preceded this answered probe in the same send queue."""
        have_offers_stalled = self._offers.was_stalled_at(probed_ms)
        for request in self._unanswered():
            if not request.was_overtaken_by(response):
                continue
            is_loss_proven = not request.offered_keys  # a request with offers is answered out of order
            if is_loss_proven or have_offers_stalled:
                if not is_loss_proven and self._offers.was_busy_at(probed_ms):
                    request.send_count = 1  # waiting in the peer's queue uses up no retries
                    self._offers.expect_chunk_request(now_ms)
                self._resend(request, now_ms, is_loss_proven=is_loss_proven)
                self._restart_retry_timer(now_ms)

    def _resend(self, request: PendingRequest, now_ms: int, *, is_loss_proven: bool) -> None:
        request.record_resend(self.next_sequence, is_loss_proven=is_loss_proven)
        self._transmit(request.message, now_ms)

    def _transmit(self, message: ExchangeOpen | ExchangeRequest, now_ms: int) -> None:
        self._keepalive_at_ms = now_ms + KEEPALIVE_MS
        self._outbox.send(self._peer, message)


class _OfferProgress:
    """Tells whether the peer is still fetching the large entries that this node has pushed.

    The peer responds to a ``Give`` only after it has fetched the offered entry, so a probe can overtake such
    a ``Give`` although nothing was lost.

    While the peer fetches other entries from this node, the offered ones may wait their turn for a long time.
    The ``Give`` may just as well be lost, so it is still resent, but only every ``STALL_MS_MAX``.
    """

    def __init__(self, tuning: Tuning, now_ms: int) -> None:
        self._pause_ms_max = OFFER_TIMEOUTS * tuning.exchange_timeout_ms
        self._stalled_from_ms = now_ms
        self._busy_until_ms = now_ms

    def expect_chunk_request(self, from_ms: int) -> None:
        self._stalled_from_ms = max(self._stalled_from_ms, from_ms + self._pause_ms_max)

    def record_other_request(self, now_ms: int) -> None:
        self._busy_until_ms = now_ms + STALL_MS_MAX

    def was_busy_at(self, at_ms: int) -> bool:
        return at_ms < self._busy_until_ms

    def was_stalled_at(self, at_ms: int) -> bool:
        return at_ms >= self._stalled_from_ms + (STALL_MS_MAX if self.was_busy_at(at_ms) else 0)


# -- giving up


UNANSWERED_MS_MAX = 60_000
"""The session fails after this long without a response, even if other frames arrive."""
OPENING_MS_MAX = 16_000
"""Replaces ``UNANSWERED_MS_MAX`` while the session waits for the response to ``ExchangeOpen``."""
OPENING_TRIES_MAX = 3
"""The most attempts to open a session with a silent peer.

It is low because the peer may be unreachable, and exchanges with other peers are waiting.
"""
SLOWEST_BYTES_PER_MS = 16
"""A batch blocks the link, so the deadline is extended by its transfer time at 128 kbit/s."""


class SessionTimeout:
    """Decides when the initiator gives up on an unresponsive peer.

    On a slow link, a response can be queued behind other traffic for a long time. Any frame from the peer
    therefore counts as a sign of life, and the session fails after ``exchange_tries_max`` timeouts without
    one.

    In an asymmetric partition, however, the peer's frames arrive although ours do not. Other traffic
    therefore stops extending the deadline once a send has failed, and never extends it beyond
    ``UNANSWERED_MS_MAX``.
    """

    def __init__(self, tuning: Tuning, now_ms: int) -> None:
        self._tuning = tuning
        self._last_response_ms = now_ms
        """When the last response arrived, or when the session last started to wait for one."""
        self._last_frame_ms = now_ms
        self._has_send_failed = False
        """True from a failed send until the next response."""

    def start_waiting(self, now_ms: int) -> None:
        """Disregard the peer's silence so far, because no response was due."""
        self._last_response_ms = self._last_frame_ms = now_ms

    def record_response(self, now_ms: int) -> None:
        self._last_response_ms = self._last_frame_ms = now_ms
        self._has_send_failed = False

    def handle_peer_activity(self, now_ms: int) -> None:
        if not self._has_send_failed:
            self._last_frame_ms = now_ms

    def handle_send_failed(self) -> None:
        self._has_send_failed = True

    def is_silent(self, now_ms: int) -> bool:
        """Return True if no frame has arrived from the peer for a full timeout."""
        return now_ms >= self._last_frame_ms + self._tuning.exchange_timeout_ms

    def deadline_ms(self, *, is_opening: bool, largest_batch_bytes: int) -> int:
        """Return when the session fails if nothing more arrives, given the largest batch in flight."""
        tries, unanswered_ms_max = self._tuning.exchange_tries_max, UNANSWERED_MS_MAX
        if is_opening:
            tries, unanswered_ms_max = min(tries, OPENING_TRIES_MAX), OPENING_MS_MAX
        silence_ms_max = tries * self._tuning.exchange_timeout_ms
        if not self._has_send_failed:
            silence_ms_max += largest_batch_bytes // SLOWEST_BYTES_PER_MS
        return min(self._last_frame_ms + silence_ms_max, self._last_response_ms + unanswered_ms_max)
