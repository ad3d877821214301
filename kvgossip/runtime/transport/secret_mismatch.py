"""Whether this node or another one has the wrong secret, so that the log blames the right one.

A node that was away while the cluster changed its secret is refused by every member. It would log each of
them, and no line would say that the node itself has to change. So refusals about secrets wait a moment. If
this node has then dialled more peers that have another secret than it has links, it is *outvoted*: one line
says so for all of them. Else each refused peer has its own line.

Only peers that this node dials have a vote: anybody may connect and hold a wrong secret.
"""

from collections.abc import Iterator

from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Event
from kvgossip.runtime.transport.handshake import HandshakeError
from kvgossip.runtime.transport.rejection_messages import is_secret_mismatch, wrong_secret_reason

DECISION_DELAY_S = 2.0
"""How long refusals wait: a healthy node has links to the other members by then."""


class SecretMismatchDetector:
    """Collects refusals about secrets, and says what the log should have of them."""

    def __init__(self, *, has_secret: bool = True) -> None:
        """``has_secret``: this node has one, right or wrong."""
        self._has_secret = has_secret
        self.minority_reason: str | None = None
        """The reason for people, while most peers that this node dials have another secret."""
        self._mismatched: dict[Address, Address] = {}
        """By the address that was dialled: the one that the peer with the other secret advertises."""
        self._deferred: dict[str, Event] = {}
        self._deadline_s = 0.0

    @property
    def is_active(self) -> bool:
        """True while ``take_events`` may have something to say, or to take back."""
        return bool(self._deferred) or self.minority_reason is not None

    def record_rejection(self, dialed: Address, error: HandshakeError) -> None:
        """The handshake with the peer at ``dialled`` has failed."""
        self.forget(dialed)
        if is_secret_mismatch(error.reason):
            self._mismatched[dialed] = error.peer or dialed

    def record_connected(self, advertised: Address) -> Event | None:
        """A link to the peer that advertises this address is open. Returns what the log should have before.

        That it was refused from one side is worth a line: one of the two has missed a step of a change.
        """
        for dialed in [dialed for dialed, peer in self._mismatched.items() if advertised in (dialed, peer)]:
            self.forget(dialed)
        return self._deferred.pop(advertised, None)

    def forget(self, dialed: Address) -> None:
        """The peer at ``dialled`` has no vote any more."""
        self._mismatched.pop(dialed, None)

    def defer(self, event: Event, now_s: float) -> bool:
        """True if ``event`` is about secrets, and waits for the end of the vote."""
        if not is_secret_mismatch(str(event.fields["reason"])):
            return False
        if self.minority_reason is None:
            if not self._deferred:
                self._deadline_s = now_s + DECISION_DELAY_S
            self._deferred[str(event.fields["peer"])] = event
        return True

    def take_events(self, now_s: float, link_count: int) -> Iterator[Event]:
        """What the log gets now. Call it a few times a second."""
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
