"""Acquaintance: which replica answers at which address. The first message of a connection says it.

The runtime has proven only that the other side holds the cluster secret. A ``Hello`` says which replica it
is, which start of it, and what its sender knows of the other one. Nothing else is accepted from an address
before its Hello. A frame that comes earlier is answered by our Hello, so a lost Hello costs one frame.

This node runs on a copy of a data directory if a peer knows its replica id with a higher generation, or with
the same generation and another start number.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from kvgossip.model.ids import Address, Generation, ReplicaId, StartNumber
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import NO_START, Hello, Known

REPLICAS_MAX = 4_096
"""Replicas whose previous start is remembered. Those met first are forgotten first."""
TWINS_TOLD_MAX = 4
"""How many other addresses under the same replica id are greeted at a new start. Usually there are none.
There are one or two while copies of a directory have not noticed each other."""

Greatest = Callable[[ReplicaId], int]
"""The greatest counter of a replica that this node has seen."""


@dataclass(slots=True)
class _Acquaintance:
    """Which replica is at an address, and whether it has said what it knows of this node (its *word*)."""

    known: Known | None = None
    has_its_word: bool = False


class AddressBook:
    """All addresses that this start has received from or sent to."""

    def __init__(self, outbox: Outbox, greatest: Greatest) -> None:
        self._outbox = outbox
        self._greatest = greatest
        self._at: dict[Address, _Acquaintance] = {}
        self._latest: dict[ReplicaId, Known] = {}
        self._before: dict[ReplicaId, Known] = {}

    def replica_at(self, address: Address) -> ReplicaId | None:
        """The replica that said Hello from ``address``; None if none has since the last connection."""
        acquaintance = self._at.get(address)
        return None if acquaintance is None or acquaintance.known is None else acquaintance.known.replica

    def has_word_of(self, address: Address) -> bool:
        """True once the replica at ``address`` has said what it knows of this node. Data waits for that."""
        acquaintance = self._at.get(address)
        return acquaintance is not None and acquaintance.has_its_word

    def is_stranger(self, address: Address) -> bool:
        """True if nothing was ever received from ``address`` or sent there: a Hello must then go first."""
        return address not in self._at

    def renewed_at(self, address: Address, known: Known) -> ReplicaId | None:
        """The former replica id of ``known``, if it has taken a new one because it is a copy; else None.

        That shows by a new replica id with the start number that is known at ``address``.
        """
        acquaintance = self._at.get(address)
        old = None if acquaintance is None else acquaintance.known
        if old is None or old.start_number != known.start_number or old.replica == known.replica:
            return None
        return old.replica

    def handle_new_identity(self) -> None:
        """This node has taken a new replica id: no peer has said yet what it knows of it."""
        for acquaintance in self._at.values():
            acquaintance.has_its_word = False

    def forget(self, address: Address) -> None:
        """Whoever is at ``address`` has to say Hello again."""
        self._at.pop(address, None)

    def refuse(self, sender: Address, hello: Hello, me: Known) -> None:
        """Whoever is at ``sender`` does not belong here, as far as is known. Tell it once who this is."""
        self.forget(sender)
        if hello.your_start != me.start_number:
            self._outbox.send(sender, Hello(me, None, False, hello.me.start_number))

    def greet(self, to: Address, me: Known) -> None:
        """Send a Hello, as at every new connection.

        The replica at ``to`` stays known until another start says Hello from there. That is safe, because a
        new start knows nobody, so a Hello is the first message that it sends.
        """
        self._outbox.send(to, self.hello_for(to, me))

    def hello_for(self, to: Address, me: Known) -> Hello:
        """A Hello with what is known of the replica at ``to``."""
        acquaintance = self._at.setdefault(to, _Acquaintance())
        known = acquaintance.known
        if known is None:
            return Hello(me, None, acquaintance.has_its_word, NO_START)
        return Hello(me, self._known_before(known), acquaintance.has_its_word, known.start_number)

    def handle_hello(self, sender: Address, hello: Hello, me: Known) -> bool:
        """Note who is at ``sender``, and answer until both sides have said what they know of each other.

        Returns True if this start was not known at ``sender`` before.
        """
        acquaintance = self._at.setdefault(sender, _Acquaintance())
        old, acquaintance.known = acquaintance.known, hello.me
        is_new = old is None or (old.replica, old.start_number) != (hello.me.replica, hello.me.start_number)
        if is_new:
            acquaintance.has_its_word = False
        means_me = hello.your_start == me.start_number  # and not an earlier start of this node
        if means_me and hello.you is not None and hello.you.replica == me.replica:
            acquaintance.has_its_word = True
        you = self._known_before(hello.me)
        if not (means_me and hello.has_your_word):
            self._outbox.send(sender, Hello(me, you, acquaintance.has_its_word, hello.me.start_number))
        if is_new:
            self._greet_twins(sender, hello.me, me)
        return is_new

    def _greet_twins(self, sender: Address, known: Known, me: Known) -> None:
        """Greet other addresses under the same replica id, so that a copy there hears of this start."""
        twins = [
            address
            for address, other in self._at.items()
            if other.known is not None and other.known.replica == known.replica and address != sender
        ]
        for address in twins[:TWINS_TOLD_MAX]:
            self.greet(address, me)

    def _known_before(self, known: Known) -> Known:
        """What was known of a replica before its present start was first heard of.

        Only that can show a copy: what became known later may come from the present start itself.
        """
        latest = self._latest.get(known.replica)
        if latest is not None and latest.start_number == known.start_number:
            return self._before[known.replica]
        if latest is not None and known.generation < latest.generation:
            return latest  # an older start than the one that is known: certainly a copy
        before = latest or Known(known.replica, Generation(0), StartNumber(0), 0)
        counter = max(before.counter, self._greatest(known.replica))
        self._before[known.replica] = replace(before, counter=counter)
        self._latest[known.replica] = known
        if len(self._latest) > REPLICAS_MAX:
            oldest = next(iter(self._latest))
            del self._latest[oldest], self._before[oldest]
        return self._before[known.replica]


def shows_copy(me: Known, you: Known) -> bool:
    """True if ``you``, which a peer knows of this replica, is another start of it and not an earlier one."""
    return (
        you.replica == me.replica and you.start_number != me.start_number and you.generation >= me.generation
    )
