"""The ``Hello`` handshake: maps peer addresses to replica IDs and detects cloned data directories.

The transport proves only that a peer has the cluster secret. A ``Hello`` adds the sender's identity: its
replica ID, its generation, and a random *start number* that identifies the process. Each side also sends a
*report* on the other: the previous process that it knew under that replica ID. A first contact goes like
this:

    A -> B   I am A.
    B -> A   I am B. This is my report on you.
    A -> B   I am A. This is my report on you, and I have received yours.

A ``Hello`` has these fields:

    sender                 "I am A."
    receiver               "This is my report on you."
    has_receiver_report    "I have received your report on me."
    receiver_start         "I am talking to the process with this start number." (``NO_START`` if unknown)

The reports expose a *clone*: a process that runs on a copy of a data directory, such as a restored snapshot,
and would reuse the dots of the original. Suppose that A's disk is copied at generation 4, and that A restarts
as generation 5 and greets B. Later the copy starts, also as generation 5. B reports generation 5 with another
start number. After a normal restart, the report would have had a lower generation than the new process. A
report also has the counter of the replica's last dot, which plays no role in detecting a clone.

Nothing else is accepted from an address before its ``Hello``. An earlier frame is dropped and answered with a
``Hello``, so a lost ``Hello`` costs one frame.

Messages go to addresses rather than replica IDs, because the ID behind a seed is unknown at first, and a
clone makes an ID ambiguous.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from msgspec import structs

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, Generation, ReplicaId, StartNumber
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import NO_START, Hello, ReplicaInfo

REPLICAS_MAX = 4_096
"""The most replicas whose previous process is remembered. The oldest record is evicted first."""

CLONES_GREETED_MAX = 4
"""The most other addresses with the same replica ID to greet when a new process appears.

Usually there are none. There are one or two while clones of a data directory have yet to detect each other.
"""

type ReadMaxCounter = Callable[[ReplicaId], int]
"""Returns the highest dot counter that this node has seen from a replica."""


@dataclass(slots=True)
class _KnownAddress:
    """The identity of the peer at one address, and whether it has sent its report on this node."""

    identity: ReplicaInfo | None = None
    has_peer_report: bool = False


class _KnownReplica(NamedTuple):
    latest_process: ReplicaInfo
    prior_view: ReplicaInfo
    """What was known about the replica before ``latest_process`` made contact."""


class AddressBook:
    """The handshake state of every address that this process has communicated with.

    In all methods, ``local`` is this node's own identity.
    """

    def __init__(self, outbox: Outbox, read_max_counter: ReadMaxCounter) -> None:
        self._outbox = outbox
        self._handshakes: dict[Address, _KnownAddress] = {}
        self._read_max_counter = read_max_counter
        self._replicas: dict[ReplicaId, _KnownReplica] = {}
        """The last two processes of each replica."""

    def replica_at(self, address: Address) -> ReplicaId | None:
        handshake = self._handshakes.get(address)
        return None if handshake is None or handshake.identity is None else handshake.identity.replica

    def announced_write(self, address: Address) -> Dot | None:
        """Return the peer's last write at the time of its latest ``Hello``, if any."""
        handshake = self._handshakes.get(address)
        identity = None if handshake is None else handshake.identity
        return Dot(identity.replica, identity.counter) if identity and identity.counter else None

    def is_handshake_complete(self, address: Address) -> bool:
        """Return True once the peer has sent its report on this node. No data is exchanged before that."""
        handshake = self._handshakes.get(address)
        return handshake is not None and handshake.has_peer_report

    def is_unknown(self, address: Address) -> bool:
        """Return True if there has been no contact with ``address``, so a ``Hello`` must be sent first."""
        return address not in self._handshakes

    def former_replica_id(self, address: Address, identity: ReplicaInfo) -> ReplicaId | None:
        """Return the old replica ID of a peer that took a new ID after detecting a clone, or None.

        Such a peer presents a new replica ID with the start number that is already known at ``address``.
        """
        handshake = self._handshakes.get(address)
        old = None if handshake is None else handshake.identity
        if old is None or old.start_number != identity.start_number or old.replica == identity.replica:
            return None
        return old.replica

    def handle_new_identity(self) -> None:
        """Invalidate all handshakes, because this node has taken a new replica ID."""
        for handshake in self._handshakes.values():
            handshake.has_peer_report = False

    def forget(self, address: Address) -> None:
        """Require a new ``Hello`` from ``address``."""
        self._handshakes.pop(address, None)

    def reject(self, sender: Address, hello: Hello, local: ReplicaInfo) -> None:
        """Reject a peer that does not appear to belong to the cluster, and send it our identity once."""
        self.forget(sender)
        # A peer that names our start number has our identity already. Responding again could loop.
        if hello.receiver_start != local.start_number:
            self._outbox.send(
                sender,
                Hello(
                    local,
                    receiver=None,
                    has_receiver_report=False,
                    receiver_start=hello.sender.start_number,
                    cluster=b"",
                ),
            )

    def greet(self, to: Address, local: ReplicaInfo) -> None:
        """Send a ``Hello``, as on every new connection.

        The identity at ``to`` is retained until another process sends a ``Hello`` from there. This is safe
        because a new process knows no peers, so its first message is always a ``Hello``.
        """
        self._outbox.send(to, self.hello_for(to, local))

    def hello_for(self, to: Address, local: ReplicaInfo) -> Hello:
        """Build a ``Hello`` that includes this node's report on the replica at ``to``.

        The first call for a peer's process also saves that report, and later calls repeat it.
        """
        handshake = self._handshakes.setdefault(to, _KnownAddress())
        identity = handshake.identity
        return Hello(
            local,
            receiver=None if identity is None else self._prior_view(identity),
            has_receiver_report=handshake.has_peer_report,
            receiver_start=NO_START if identity is None else identity.start_number,
            cluster=b"",  # the node fills it in
        )

    def handle_hello(self, sender: Address, hello: Hello, local: ReplicaInfo) -> bool:
        """Record the sender's identity, and respond until both sides have exchanged their reports.

        Return True if this process was not previously known at ``sender``.
        """
        handshake = self._handshakes.setdefault(sender, _KnownAddress())
        is_new = handshake.identity is None or not _is_same_process(handshake.identity, hello.sender)
        handshake.identity = hello.sender
        if is_new:
            handshake.has_peer_report = False

        is_for_this_process = hello.receiver_start == local.start_number  # not for one before a restart
        brings_peer_report = hello.receiver is not None and hello.receiver.replica == local.replica
        if is_for_this_process and brings_peer_report:
            handshake.has_peer_report = True

        # Build the report now, even if it is not sent, so that the peer's own writes cannot influence it.
        response = self.hello_for(sender, local)
        if needs_response(hello, local):
            self._outbox.send(sender, response)
        if is_new:
            self._greet_clones(sender, hello.sender, local)
        return is_new

    def _greet_clones(self, sender: Address, identity: ReplicaInfo, local: ReplicaInfo) -> None:
        """Greet other addresses with the same replica ID, so that a clone there learns of this process."""
        clones = [
            address
            for address, other in self._handshakes.items()
            if other.identity is not None and other.identity.replica == identity.replica and address != sender
        ]
        for address in clones[:CLONES_GREETED_MAX]:
            self.greet(address, local)

    def _prior_view(self, process: ReplicaInfo) -> ReplicaInfo:
        """Return what was known about a replica before ``process`` first made contact.

        Only this earlier knowledge can reveal a clone, because later knowledge may come from the process
        itself. The first call for a process therefore saves the view, and later calls return it.
        """
        known = self._replicas.get(process.replica)
        if known is None:
            never_seen = ReplicaInfo(process.replica, Generation(0), StartNumber(0), counter=0)
            return self._save_view(process, predecessor=never_seen)
        if process.start_number == known.latest_process.start_number:
            return known.prior_view
        if process.generation < known.latest_process.generation:
            return known.latest_process  # ``process`` is certainly a clone, and is not remembered
        return self._save_view(process, predecessor=known.latest_process)

    def _save_view(self, process: ReplicaInfo, *, predecessor: ReplicaInfo) -> ReplicaInfo:
        # The predecessor may have made more writes since it reported its dot counter.
        counter = max(predecessor.counter, self._read_max_counter(process.replica))
        view = structs.replace(predecessor, counter=counter)
        self._replicas[process.replica] = _KnownReplica(process, view)
        if len(self._replicas) > REPLICAS_MAX:
            oldest = next(iter(self._replicas))
            del self._replicas[oldest]
        return view


def needs_response(hello: Hello, local: ReplicaInfo) -> bool:
    """Return True unless the sender of ``hello`` has already received this process's report on it."""
    return not (hello.receiver_start == local.start_number and hello.has_receiver_report)


def _is_same_process(first: ReplicaInfo, second: ReplicaInfo) -> bool:
    return first.replica == second.replica and first.start_number == second.start_number


def indicates_clone(local: ReplicaInfo, peer_view: ReplicaInfo) -> bool:
    """Return True if a peer knows another process with this replica ID and no older generation."""
    return (
        peer_view.replica == local.replica
        and peer_view.start_number != local.start_number
        and peer_view.generation >= local.generation
    )
