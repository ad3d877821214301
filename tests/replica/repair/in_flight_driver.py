"""Drives the in-flight requests of one anti-entropy session by hand."""

from collections.abc import Callable

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.replica.flow_control.repair_limits import PeerLink
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.repair.in_flight import InFlightRequests
from kvgossip.wire.messages import (
    ExchangeOpen,
    ExchangeRequest,
    Fetch,
    Fetched,
    Give,
    Given,
    InlineEntry,
    Message,
    Offer,
)
from tests.replica.manual_replica import kv

PEER = Address("peer:1")
SESSION = 1
OPENING = ExchangeOpen(SESSION, salt=0, root=0, row_count=0, clock_hash=0)
TUNING = Tuning()
TIMEOUT_MS = TUNING.exchange_timeout_ms


class Initiator:
    """The requests of a session that opened at time 0."""

    def __init__(self) -> None:
        self.outbox = Outbox()
        self.in_flight = InFlightRequests(PEER, SESSION, tuning=TUNING, outbox=self.outbox, now_ms=0)
        self.send(OPENING, 0)
        self.in_flight.handle_opened(PeerLink(), 0, missing_count=0)

    def send(self, request: ExchangeOpen | ExchangeRequest, now_ms: int) -> None:
        self.in_flight.send(request, now_ms)
        assert self.take_sent() == [request]

    def fetch(self, now_ms: int) -> Fetch:
        request = Fetch(SESSION, self.in_flight.next_sequence, ranges=bytes(16), after=b"")
        self.send(request, now_ms)
        return request

    def give(self, now_ms: int, *offers: Offer) -> Give:
        request = Give(SESSION, self.in_flight.next_sequence, (InlineEntry(kv("small"), b"v"),), offers)
        self.send(request, now_ms)
        return request

    def take_sent(self) -> list[Message]:
        return [message for _, message in self.outbox.take()]

    def fire_timer(self, now_ms: int) -> list[Message]:
        assert self.in_flight.handle_timer(now_ms), "the session has failed"
        return self.take_sent()

    def respond(self, request: Message, now_ms: int) -> list[Message]:
        """Deliver an empty response, and return the retransmissions that it causes."""
        self.in_flight.match_response(response_to(request), now_ms)
        return self.take_sent()

    def ignore(
        self, request: Message, until_ms: int, each_timeout: Callable[[int], None] = lambda _: None
    ) -> list[int] | None:
        """Respond only to probes. Return when ``request`` was resent, or None if the session has failed."""
        resent_ms = []
        for now_ms in range(TIMEOUT_MS, until_ms + 1, TIMEOUT_MS):
            each_timeout(now_ms)
            if not self.in_flight.handle_timer(now_ms):
                return None
            while sent := self.take_sent():
                for message in sent:
                    if message == request:
                        resent_ms.append(now_ms)
                    else:
                        self.in_flight.match_response(response_to(message), now_ms)
        return resent_ms

    def request_other_chunk(self, now_ms: int) -> None:
        self.in_flight.handle_chunk_requested(kv("other"), now_ms)


def response_to(request: Message) -> Fetched | Given:
    if isinstance(request, Give):
        return Given(SESSION, request.sequence, rejected_count=0)
    assert isinstance(request, Fetch)
    return Fetched(SESSION, request.sequence, (), (), done_count=0, next_hash=0, next_after=b"")
