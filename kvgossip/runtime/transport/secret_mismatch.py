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
from kvgossip.runtime.transport.rejection_messages import is_about_secrets, why_outvoted

VOTE_S = 2.0
"""How long refusals wait: a healthy node has links to the other members by then."""


class SecretVote:
    """Collects refusals about secrets, and says what the log should have of them."""

    def __init__(self, *, has_secret: bool = True) -> None:
        """``has_secret``: this node has one, right or wrong."""
        self._has_secret = has_secret
        self.outvoted_because: str | None = None
        """The reason for people, while most peers that this node dials have another secret."""
        self._against: dict[Address, Address] = {}
        """By the address that was dialled: the one that the peer with the other secret advertises."""
        self._waiting: dict[str, Event] = {}
        self._ends_s = 0.0

    @property
    def is_on(self) -> bool:
        """True while ``take_events`` may have something to say, or to take back."""
        return bool(self._waiting) or self.outvoted_because is not None

    def note_refused(self, dialled: Address, error: HandshakeError) -> None:
        """The handshake with the peer at ``dialled`` has failed."""
        self.forget(dialled)
        if is_about_secrets(error.reason):
            self._against[dialled] = error.peer or dialled

    def note_reached(self, advertised: Address) -> Event | None:
        """A link to the peer that advertises this address is open. Returns what the log should have before.

        That it was refused from one side is worth a line: one of the two has missed a step of a change.
        """
        for dialled in [dialled for dialled, peer in self._against.items() if advertised in (dialled, peer)]:
            self.forget(dialled)
        return self._waiting.pop(advertised, None)

    def forget(self, dialled: Address) -> None:
        """The peer at ``dialled`` has no vote any more."""
        self._against.pop(dialled, None)

    def holds_back(self, event: Event, now_s: float) -> bool:
        """True if ``event`` is about secrets, and waits for the end of the vote."""
        if not is_about_secrets(str(event.fields["reason"])):
            return False
        if self.outvoted_because is None:
            if not self._waiting:
                self._ends_s = now_s + VOTE_S
            self._waiting[str(event.fields["peer"])] = event
        return True

    def take_events(self, now_s: float, link_count: int) -> Iterator[Event]:
        """What the log gets now. Call it a few times a second."""
        against_count = len(set(self._against.values()))
        if against_count <= link_count:
            self.outvoted_because = None
        if not self._waiting or now_s < self._ends_s:
            return
        waiting, self._waiting = self._waiting, {}
        if against_count > link_count:
            reasons = [str(event.fields["reason"]) for event in waiting.values()]
            self.outvoted_because = why_outvoted(reasons, has_secret=self._has_secret)
            yield Event("secret-differs", {"peers": against_count, "reason": self.outvoted_because})
        else:
            yield from waiting.values()
