"""Decides whether this node or its peer has the wrong secret, so that the log names the right one.

A node that missed a secret rotation is rejected by every member. Logging each rejection would hide that the
node itself is misconfigured, so these events are deferred briefly. If the dialed peers with a different
secret then outnumber the open links, this node is in the minority and logs a single ``secret-differs`` event.
Otherwise it logs each rejection.

Only outbound connections count, because any host can connect with a wrong secret.
"""

from collections.abc import Iterator

from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Event
from kvgossip.runtime.transport.handshake import HandshakeError
from kvgossip.runtime.transport.rejection_messages import is_secret_mismatch, wrong_secret_reason

DECISION_DELAY_S = 2.0
"""How long rejections are deferred. A healthy node has connected to other members by then."""


class SecretMismatchDetector:
    """Collects secret mismatches, and decides which events to log for them."""

    def __init__(self, *, has_secret: bool = True) -> None:
        """``has_secret`` is False if this node uses the default secret."""
        self._has_secret = has_secret
        self.minority_reason: str | None = None
        """A human-readable explanation, set while most dialed peers have a different secret."""
        self._mismatched: dict[Address, Address] = {}
        """Maps the dialed address of each peer with a different secret to its advertised address."""
        self._deferred: dict[str, Event] = {}
        self._deadline_s = 0.0

    @property
    def is_active(self) -> bool:
        """True while ``take_events`` may have events to emit or a diagnosis to clear."""
        return bool(self._deferred) or self.minority_reason is not None

    def record_rejection(self, dialed: Address, error: HandshakeError) -> None:
        """Record a failed outbound handshake."""
        self.forget(dialed)
        if is_secret_mismatch(error.reason):
            self._mismatched[dialed] = error.peer or dialed

    def record_connected(self, advertised: Address) -> Event | None:
        """Record an open link, and return the peer's deferred rejection, if any, to be logged first.

        That rejection is still worth logging: if two nodes can connect in only one direction, one of them has
        missed a step of a secret rotation and lacks the other's primary secret.
        """
        for dialed in [dialed for dialed, peer in self._mismatched.items() if advertised in (dialed, peer)]:
            self.forget(dialed)
        return self._deferred.pop(advertised, None)

    def forget(self, dialed: Address) -> None:
        """Stop counting the peer at ``dialed`` as a mismatch."""
        self._mismatched.pop(dialed, None)

    def defer(self, event: Event, now_s: float) -> bool:
        """Absorb ``event`` if it reports a secret mismatch. Return False if the caller should log it."""
        if not is_secret_mismatch(str(event.fields["reason"])):
            return False
        if self.minority_reason is None:
            if not self._deferred:
                self._deadline_s = now_s + DECISION_DELAY_S
            self._deferred[str(event.fields["peer"])] = event
        return True

    def take_events(self, now_s: float, link_count: int) -> Iterator[Event]:
        """Yield the events that are ready to log. Call this several times per second."""
        mismatch_count = len(set(self._mismatched.values()))
        if mismatch_count <= link_count:
            self.minority_reason = None
        if not self._deferred or now_s < self._deadline_s:
            return
        deferred, self._deferred = self._deferred, {}
        if mismatch_count > link_count:
            reasons = [str(event.fields["reason"]) for event in deferred.values()]
            self.minority_reason = wrong_secret_reason(reasons, has_secret=self._has_secret)
            yield Event("secret-differs", {"peers": mismatch_count, "reason": self.minority_reason})
        else:
            yield from deferred.values()
