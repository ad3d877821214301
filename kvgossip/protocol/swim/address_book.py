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
from kvgossip.wire.messages import NO_START, Hello, ReplicaInfo

REPLICAS_MAX = 4_096
"""Replicas whose previous start is remembered. Those met first are forgotten first."""
CLONES_GREETED_MAX = 4
"""How many other addresses under the same replica id are greeted at a new start. Usually there are none.
There are one or two while copies of a directory have not noticed each other."""

ReadMaxCounter = Callable[[ReplicaId], int]
"""The greatest counter of a replica that this node has seen."""


@dataclass(slots=True)
class _Handshake:
    """Which replica is at an address, and whether it has said what it knows of this node (its *word*)."""

    identity: ReplicaInfo | None = None
    has_peer_view: bool = False


class AddressBook:
    """All addresses that this start has received from or sent to."""

    def __init__(self, outbox: Outbox, read_max_counter: ReadMaxCounter) -> None:
        self._outbox = outbox
        self._read_max_counter = read_max_counter
        self._handshakes: dict[Address, _Handshake] = {}
        self._latest: dict[ReplicaId, ReplicaInfo] = {}
        self._prior_views: dict[ReplicaId, ReplicaInfo] = {}

    def replica_at(self, address: Address) -> ReplicaId | None:
        """The replica that said Hello from ``address``; None if none has since the last connection."""
        handshake = self._handshakes.get(address)
        return None if handshake is None or handshake.identity is None else handshake.identity.replica

    def is_handshake_complete(self, address: Address) -> bool:
        """True once the replica at ``address`` has said what it knows of this node. Data waits for that."""
        handshake = self._handshakes.get(address)
        return handshake is not None and handshake.has_peer_view

    def is_unknown(self, address: Address) -> bool:
        """True if nothing was ever received from ``address`` or sent there: a Hello must then go first."""
        return address not in self._handshakes

    def former_replica_id(self, address: Address, identity: ReplicaInfo) -> ReplicaId | None:
        """The former replica id of ``known``, if it has taken a new one because it is a copy; else None.

        That shows by a new replica id with the start number that is known at ``address``.
        """
        handshake = self._handshakes.get(address)
        old = None if handshake is None else handshake.identity
        if old is None or old.start_number != identity.start_number or old.replica == identity.replica:
            return None
        return old.replica

    def handle_new_identity(self) -> None:
        """This node has taken a new replica id: no peer has said yet what it knows of it."""
        for handshake in self._handshakes.values():
            handshake.has_peer_view = False

    def forget(self, address: Address) -> None:
        """Whoever is at ``address`` has to say Hello again."""
        self._handshakes.pop(address, None)

    def reject(self, sender: Address, hello: Hello, local: ReplicaInfo) -> None:
        """Whoever is at ``sender`` does not belong here, as far as is known. Tell it once who this is."""
        self.forget(sender)
        if hello.receiver_start != local.start_number:
            self._outbox.send(sender, Hello(local, None, False, hello.sender.start_number))

    def greet(self, to: Address, local: ReplicaInfo) -> None:
        """Send a Hello, as at every new connection.

        The replica at ``to`` stays known until another start says Hello from there. That is safe, because a
        new start knows nobody, so a Hello is the first message that it sends.
        """
        self._outbox.send(to, self.hello_for(to, local))

    def hello_for(self, to: Address, local: ReplicaInfo) -> Hello:
        """A Hello with what is known of the replica at ``to``."""
        handshake = self._handshakes.setdefault(to, _Handshake())
        identity = handshake.identity
        if identity is None:
            return Hello(local, None, handshake.has_peer_view, NO_START)
        return Hello(local, self._prior_view(identity), handshake.has_peer_view, identity.start_number)

    def handle_hello(self, sender: Address, hello: Hello, local: ReplicaInfo) -> bool:
        """Note who is at ``sender``, and answer until both sides have said what they know of each other.

        Returns True if this start was not known at ``sender`` before.
        """
        handshake = self._handshakes.setdefault(sender, _Handshake())
        old, handshake.identity = handshake.identity, hello.sender
        is_new = old is None or (old.replica, old.start_number) != (
            hello.sender.replica,
            hello.sender.start_number,
        )
        if is_new:
            handshake.has_peer_view = False
        is_for_this_process = (
            hello.receiver_start == local.start_number
        )  # and not an earlier start of this node
        if is_for_this_process and hello.receiver is not None and hello.receiver.replica == local.replica:
            handshake.has_peer_view = True
        peer_view = self._prior_view(hello.sender)
        if not (is_for_this_process and hello.has_receiver_report):
            self._outbox.send(
                sender, Hello(local, peer_view, handshake.has_peer_view, hello.sender.start_number)
            )
        if is_new:
            self._greet_clones(sender, hello.sender, local)
        return is_new

    def _greet_clones(self, sender: Address, identity: ReplicaInfo, local: ReplicaInfo) -> None:
        """Greet other addresses under the same replica id, so that a copy there hears of this start."""
        clones = [
            address
            for address, other in self._handshakes.items()
            if other.identity is not None and other.identity.replica == identity.replica and address != sender
        ]
        for address in clones[:CLONES_GREETED_MAX]:
            self.greet(address, local)

    def _prior_view(self, identity: ReplicaInfo) -> ReplicaInfo:
        """What was known of a replica before its present start was first heard of.

        Only that can show a copy: what became known later may come from the present start itself.
        """
        latest = self._latest.get(identity.replica)
        if latest is not None and latest.start_number == identity.start_number:
            return self._prior_views[identity.replica]
        if latest is not None and identity.generation < latest.generation:
            return latest  # an older start than the one that is known: certainly a copy
        prior = latest or ReplicaInfo(identity.replica, Generation(0), StartNumber(0), 0)
        counter = max(prior.counter, self._read_max_counter(identity.replica))
        self._prior_views[identity.replica] = replace(prior, counter=counter)
        self._latest[identity.replica] = identity
        if len(self._latest) > REPLICAS_MAX:
            oldest = next(iter(self._latest))
            del self._latest[oldest], self._prior_views[oldest]
        return self._prior_views[identity.replica]


def indicates_clone(local: ReplicaInfo, peer_view: ReplicaInfo) -> bool:
    """True if ``you``, which a peer knows of this replica, is another start of it and not an earlier one."""
    return (
        peer_view.replica == local.replica
        and peer_view.start_number != local.start_number
        and peer_view.generation >= local.generation
    )
