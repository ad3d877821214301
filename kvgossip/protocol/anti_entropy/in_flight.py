"""Requests in flight: what one session has asked and is not done with, and when to ask it again.

A timeout cannot tell a lost response from one that is still on a narrow link, and a needless retransmission
makes that link slower yet. So after a timeout the session sends a *probe*, as TCP does (RFC 8985): an empty
``Fetch`` or ``Give``, which every release answers. A connection keeps the order of these requests and of
their responses. If the probe is answered and an earlier request is not, that request is lost, and only then
is it sent again. The opening and the clocks are small, and are simply retransmitted.

Probes also keep the session alive at the peer while this node waits for its disk, for large entries or for
its bandwidth limit.

The peer is given up after ``exchange_tries_max`` timeouts in silence. A peer may also talk and still be out
of reach: its frames arrive here, and ours do not get there. So its talk counts for nothing once a send has
failed, and never for longer than ``UNANSWERED_MS_MAX``.

Invariant: at most ``exchange_requests_max`` requests are unanswered or wait for their merge.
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
"""A session never stays quiet for longer. After twice this time, the peer would let other sessions begin."""
UNANSWERED_MS_MAX = 60_000
"""A peer that talks and answers nothing for this long is given up."""
OPENING_MS_MAX = 16_000
"""The same for an opening."""
OPENING_SEQUENCE = 0
OPENING_TRIES_MAX = 3
"""How often an opening is sent into silence. The peer may be out of reach, and others are waiting."""
SENDS_MAX = 32
"""A peer that answers probes, and leaves one request unanswered this often, will never answer it."""
SLOWEST_BYTES_PER_MS = 16
"""Nothing else arrives while a batch does. Silence is excused for as long as that takes at 128 kbit/s."""
OFFER_TIMEOUTS = 3
"""A ``Give`` with a large entry is answered only after the peer has fetched that. It is not considered lost
until the peer has requested no chunk for this many timeouts."""
PROBES_MAX = 128

KeysByHash = Mapping[int, Key]
"""The keys that this node has where an answer may bring entries, by hash; one key for each hash."""
NO_KEYS: KeysByHash = {}


@dataclass(slots=True)
class PendingRequest:
    """One request that is unanswered or, ``is_merging``, whose answer is on its way to the disk."""

    message: ExchangeOpen | ExchangeRequest
    local_keys: KeysByHash
    sent_ms: int
    """When it was first sent."""
    reservation: WindowReservation | None
    """None for the opening and the clocks."""
    first_probe_sequence: int
    """Probes with this sequence number or a later one were sent after it."""
    send_count: int = 1
    was_lost: bool = False
    """True if a probe showed that the previous copy was lost. The next timeout then does without a probe."""
    is_merging: bool = False

    @property
    def offered_keys(self) -> list[Key]:
        return [offer.key for offer in self.message.offers] if isinstance(self.message, Give) else []


class InFlightRequests:
    """The requests of one session, by sequence number."""

    def __init__(self, peer: Address, session: int, *, tuning: Tuning, outbox: Outbox, now_ms: int) -> None:
        self._peer = peer
        self._session = session
        self._tuning = tuning
        self._outbox = outbox
        self._requests: dict[int, PendingRequest] = {}
        self._probes: dict[int, int] = {}
        """When each unanswered probe was sent."""
        self._timeout_at_ms = now_ms
        self._last_sent_ms = now_ms
        self._last_response_ms = now_ms
        """When an answer came last, or when there was none to wait for."""
        self._last_frame_ms = now_ms
        self._fetching_until_ms = now_ms
        """Until then the peer is assumed to be fetching the large entries that it was offered."""
        self._has_send_failed = False
        """True from a failed send until the next answer."""
        self.next_sequence = OPENING_SEQUENCE
        self.window = RequestWindow(tuning, UNLIMITED, round_trip_ms=0)

    @property
    def is_empty(self) -> bool:
        return not self._requests

    @property
    def is_full(self) -> bool:
        if len(self._requests) >= self.window.requests_max or not self.window.has_capacity:
            return True
        return sum(request.is_merging for request in self._requests.values()) >= self.window.lan_requests

    @property
    def is_comparing(self) -> bool:
        """True while an answer may name further differences."""
        return any(isinstance(request.message, Compare) for request in self._requests.values())

    def is_silent(self, now_ms: int) -> bool:
        """True if nothing has come from the peer for a whole timeout."""
        return now_ms >= self._last_frame_ms + self._tuning.exchange_timeout_ms

    def send(
        self, message: ExchangeOpen | ExchangeRequest, now_ms: int, local_keys: KeysByHash = NO_KEYS
    ) -> None:
        """Send a message that was built with ``next_sequence``."""
        if not self._unanswered():
            self._last_response_ms = self._last_frame_ms = now_ms
            self._timeout_at_ms = now_ms + self._tuning.exchange_timeout_ms
        is_small = isinstance(message, ExchangeOpen | ClockShare)
        reservation = None if is_small else self.window.reserve(message, now_ms)  # type: ignore[arg-type]
        request = PendingRequest(
            message, local_keys, now_ms, reservation, first_probe_sequence=self.next_sequence
        )
        self._requests[self.next_sequence] = request
        self.next_sequence += 1
        self._transmit(message, now_ms)
        if request.offered_keys:
            bandwidth = self.window.bandwidth
            self._expect_fetching(
                now_ms if bandwidth is None else max(now_ms, bandwidth.sent.available_at_ms)
            )

    def handle_opened(self, link: PeerLink, now_ms: int, *, missing_count: int) -> None:
        """The opening was answered. One side lacks at least ``lacked_count`` entries."""
        opening = self._requests.pop(OPENING_SEQUENCE)
        round_trip_ms = now_ms - opening.sent_ms
        self.window = RequestWindow(
            self._tuning, link, round_trip_ms=round_trip_ms, missing_count=missing_count
        )
        self._record_response(now_ms)

    def match_response(self, response: ExchangeResponse, now_ms: int) -> PendingRequest | None:
        """The request of an answer, which ``end`` removes later.

        None if the answer is late, duplicated or that to a probe.
        """
        probed_ms = self._probes.pop(response.sequence, None)
        if probed_ms is not None:
            self._record_response(now_ms)
            self._resend_lost(response, probed_ms, now_ms)
            return None
        request = self._requests.get(response.sequence)
        if request is None or request.is_merging:
            return None
        self._record_response(now_ms)
        self._timeout_at_ms = now_ms + self._tuning.exchange_timeout_ms
        if request.reservation is not None:
            is_sample = request.send_count == 1 and not request.offered_keys
            elapsed_ms = now_ms - request.sent_ms if is_sample else None
            self.window.release(
                request.reservation, request.message, response, elapsed_ms=elapsed_ms, now_ms=now_ms
            )
        return request

    def remove(self, sequence: int) -> bool:
        """Remove a request that is done. False if it had been removed before."""
        return self._requests.pop(sequence, None) is not None

    def handle_peer_activity(self, now_ms: int) -> None:
        """Any frame from the peer: it is alive, so answers may just be waiting in its queue."""
        if not self._has_send_failed:
            self._last_frame_ms = now_ms

    def handle_chunk_requested(self, key: Key, now_ms: int) -> None:
        """The peer fetches a large entry. If this session offered it, that is progress."""
        if any(key in request.offered_keys for request in self._requests.values()):
            self._record_response(now_ms)
            self._expect_fetching(now_ms)

    def handle_send_failed(self) -> None:
        self._has_send_failed = True

    def handle_connected(self, now_ms: int) -> None:
        """There is a new connection: find out at once what was lost with the old one."""
        if self._is_repairing:
            self._timeout_at_ms = min(self._timeout_at_ms, now_ms)

    def handle_timer(self, now_ms: int) -> bool:
        """Probe or retransmit, if that is due. False if the peer is given up."""
        unanswered = self._unanswered()
        if unanswered and now_ms >= self._give_up_deadline_ms(unanswered):
            return False
        if unanswered and now_ms >= self._timeout_at_ms:
            self._timeout_at_ms = now_ms + self._tuning.exchange_timeout_ms
            oldest = unanswered[0]
            if oldest.reservation is None or oldest.was_lost:
                self._resend(oldest, now_ms, was_lost=False)
            else:
                self._probe(unanswered, now_ms)
        elif self._is_repairing and now_ms >= self._last_sent_ms + KEEPALIVE_MS:
            self._probe(unanswered, now_ms)
        return all(request.send_count <= SENDS_MAX for request in unanswered if request.reservation)

    def next_deadline_ms(self) -> int:
        unanswered = self._unanswered()
        deadlines = [self._timeout_at_ms, self._give_up_deadline_ms(unanswered)] if unanswered else []
        if self._is_repairing:
            deadlines.append(self._last_sent_ms + KEEPALIVE_MS)
        return min(deadlines)

    def check_invariants(self) -> None:
        assert len(self._requests) <= self._tuning.exchange_requests_max
        assert len(self._probes) <= PROBES_MAX

    @property
    def _is_repairing(self) -> bool:
        """True between the opening and the clocks, each of which is alone in flight."""
        return all(request.reservation is not None for request in self._requests.values())

    def _unanswered(self) -> list[PendingRequest]:
        return [request for request in self._requests.values() if not request.is_merging]

    def _record_response(self, now_ms: int) -> None:
        self._last_response_ms = self._last_frame_ms = now_ms
        self._has_send_failed = False

    def _expect_fetching(self, from_ms: int) -> None:
        until_ms = from_ms + OFFER_TIMEOUTS * self._tuning.exchange_timeout_ms
        self._fetching_until_ms = max(self._fetching_until_ms, until_ms)

    def _give_up_deadline_ms(self, unanswered: list[PendingRequest]) -> int:
        """When the peer is given up if nothing more comes from it."""
        tries, limit_ms = self._tuning.exchange_tries_max, UNANSWERED_MS_MAX
        if OPENING_SEQUENCE in self._requests:
            tries, limit_ms = min(tries, OPENING_TRIES_MAX), OPENING_MS_MAX
        silence_ms = tries * self._tuning.exchange_timeout_ms
        if not self._has_send_failed:
            reservations = [request.reservation for request in unanswered if request.reservation]
            largest = max((max(r.request_bytes, r.batch_bytes) for r in reservations), default=0)
            silence_ms += largest // SLOWEST_BYTES_PER_MS
        return min(self._last_frame_ms + silence_ms, self._last_response_ms + limit_ms)

    def _probe(self, unanswered: list[PendingRequest], now_ms: int) -> None:
        """A ``Give`` travels in another queue than the other requests, so it needs a probe of its own."""
        self._send_probe(Fetch(self._session, self.next_sequence, b"", b""), now_ms)
        if any(isinstance(request.message, Give) for request in unanswered):
            self._send_probe(Give(self._session, self.next_sequence, (), ()), now_ms)

    def _send_probe(self, probe: Fetch | Give, now_ms: int) -> None:
        if len(self._probes) == PROBES_MAX:
            del self._probes[next(iter(self._probes))]
        self._probes[probe.sequence] = now_ms
        self.next_sequence += 1
        self._transmit(probe, now_ms)

    def _resend_lost(self, response: ExchangeResponse, probed_ms: int, now_ms: int) -> None:
        """Retransmit the requests whose answers would have arrived before this answer to a probe."""
        for request in self._unanswered():
            is_same_queue = isinstance(response, Given if isinstance(request.message, Give) else Fetched)
            if (
                not is_same_queue
                or request.reservation is None
                or response.sequence < request.first_probe_sequence
            ):
                continue
            if not request.offered_keys or probed_ms >= self._fetching_until_ms:
                self._resend(request, now_ms, was_lost=not request.offered_keys)
                self._timeout_at_ms = now_ms + self._tuning.exchange_timeout_ms

    def _resend(self, request: PendingRequest, now_ms: int, *, was_lost: bool) -> None:
        request.send_count += 1
        request.was_lost = was_lost
        request.first_probe_sequence = self.next_sequence
        self._transmit(request.message, now_ms)

    def _transmit(self, message: ExchangeOpen | ExchangeRequest, now_ms: int) -> None:
        self._last_sent_ms = now_ms
        self._outbox.send(self._peer, message)
