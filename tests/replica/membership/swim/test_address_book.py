"""The ``Hello`` handshake, and its detection of cloned data directories."""

import pytest
from msgspec import structs

from kvgossip.model.ids import Address, Generation, ReplicaId, StartNumber
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.swim.address_book import (
    CLONES_GREETED_MAX,
    REPLICAS_MAX,
    AddressBook,
    indicates_clone,
)
from kvgossip.wire.messages import NO_START, Hello, ReplicaInfo


def identity(replica: int, *, generation: int = 1, start: int = 77, counter: int = 0) -> ReplicaInfo:
    return ReplicaInfo(ReplicaId(replica), Generation(generation), StartNumber(start), counter)


class HandshakeNode:
    """A node's identity and address book, with the highest dot counters that it has seen."""

    def __init__(self, name: str, local: ReplicaInfo) -> None:
        self.address = Address(f"{name}:1")
        self.local = local
        self.max_counters: dict[ReplicaId, int] = {}
        self.outbox = Outbox()
        self.address_book = AddressBook(self.outbox, lambda replica: self.max_counters.get(replica, 0))
        self.received: list[Hello] = []

    def receive(self, sender: Address, hello: Hello) -> bool:
        self.received.append(hello)
        return self.address_book.handle_hello(sender, hello, self.local)

    def sent(self) -> list[tuple[Address, Hello]]:
        return [(to, message) for to, message in self.outbox.take() if isinstance(message, Hello)]

    def has_handshake_with(self, other: HandshakeNode) -> bool:
        return self.address_book.replica_at(
            other.address
        ) == other.local.replica and self.address_book.is_handshake_complete(other.address)


def deliver_all(*nodes: HandshakeNode, lost: int = 0) -> int:
    """Deliver all Hellos but the first ``lost``; returns how many were sent."""
    by_address = {node.address: node for node in nodes}
    count = 0
    while sent := [(node, to, hello) for node in nodes for to, hello in node.sent()]:
        for sender, to, hello in sent:
            count += 1
            if count > lost:
                by_address[to].receive(sender.address, hello)
        assert count < 100, "no end of Hellos"
    return count


def last_peer_view(node: HandshakeNode) -> ReplicaInfo:
    peer_view = node.received[-1].receiver
    assert peer_view is not None
    return peer_view


def test_handshake_completes_in_three_hellos() -> None:
    a, b = HandshakeNode("a", identity(1)), HandshakeNode("b", identity(2))
    assert a.address_book.is_unknown(b.address)
    a.address_book.greet(b.address, a.local)
    assert deliver_all(a, b) == 3
    assert a.has_handshake_with(b)
    assert b.has_handshake_with(a)
    assert not a.address_book.is_unknown(b.address)


def test_simultaneous_handshakes_complete() -> None:
    a, b = HandshakeNode("a", identity(1)), HandshakeNode("b", identity(2))
    a.address_book.greet(b.address, a.local)
    b.address_book.greet(a.address, b.local)
    assert deliver_all(a, b) <= 6
    assert a.has_handshake_with(b)
    assert b.has_handshake_with(a)


@pytest.mark.parametrize("lost", [1, 2, 3])
def test_next_hello_from_either_side_recovers_from_a_lost_one(lost: int) -> None:
    for greets_again in (0, 1):
        a, b = HandshakeNode("a", identity(1)), HandshakeNode("b", identity(2))
        a.address_book.greet(b.address, a.local)
        deliver_all(a, b, lost=lost)
        greeter, other = ((a, b), (b, a))[greets_again]
        greeter.address_book.greet(other.address, greeter.local)
        deliver_all(a, b)
        assert a.has_handshake_with(b)
        assert b.has_handshake_with(a)


def test_repeated_hello_is_not_a_restart() -> None:
    a, b = HandshakeNode("a", identity(1)), HandshakeNode("b", identity(2))
    assert a.receive(b.address, Hello(b.local, None, False, NO_START, b""))
    assert not a.receive(b.address, Hello(b.local, a.local, True, a.local.start_number, b""))
    assert a.receive(
        b.address,
        Hello(
            structs.replace(b.local, start_number=StartNumber(78)), a.local, True, a.local.start_number, b""
        ),
    )
    assert a.receive(b.address, Hello(identity(3), a.local, True, a.local.start_number, b""))
    assert a.address_book.replica_at(b.address) == 3


def test_restarted_peer_must_repeat_the_handshake() -> None:
    a, b = HandshakeNode("a", identity(1)), HandshakeNode("b", identity(2))
    a.receive(b.address, Hello(b.local, a.local, True, a.local.start_number, b""))
    assert a.address_book.is_handshake_complete(b.address)
    a.receive(b.address, Hello(identity(2, generation=2, start=78), None, False, NO_START, b""))
    assert not a.address_book.is_handshake_complete(b.address)


def test_hello_addressed_to_a_previous_process_does_not_complete_the_handshake() -> None:
    """Seed 217: the peer sent its view of the previous process before it learned of the restart."""
    a, b = HandshakeNode("a", identity(1)), HandshakeNode("b", identity(2))
    a.address_book.greet(b.address, a.local)
    deliver_all(a, b)
    restored = HandshakeNode("a", identity(1, generation=2, start=78, counter=2))
    b.max_counters[restored.local.replica] = 3
    b.address_book.greet(restored.address, b.local)
    [(_, stale)] = b.sent()
    restored.receive(b.address, stale)
    assert not restored.has_handshake_with(b)
    deliver_all(restored, b)
    assert restored.has_handshake_with(b)
    assert any(hello.receiver is not None and hello.receiver.counter == 3 for hello in restored.received)


def test_new_replica_id_invalidates_all_handshakes() -> None:
    a, b = HandshakeNode("a", identity(1)), HandshakeNode("b", identity(2))
    a.address_book.greet(b.address, a.local)
    deliver_all(a, b)
    a.local = identity(9)
    a.address_book.handle_new_identity()
    assert not a.has_handshake_with(b)
    a.receive(b.address, Hello(b.local, identity(1), True, a.local.start_number, b""))
    assert not a.has_handshake_with(b), "that was said to the one it used to be"
    a.address_book.greet(b.address, a.local)
    deliver_all(a, b)
    assert a.has_handshake_with(b)


@pytest.mark.parametrize("start", [0, (1 << 64) - 1])
@pytest.mark.parametrize("generation", [0, 1, (1 << 32) - 1])
def test_every_decodable_hello_gets_a_response(start: int, generation: int) -> None:
    a = HandshakeNode("a", identity(1))
    unknown_node = identity(2, generation=generation, start=start, counter=(1 << 64) - 1)
    assert a.receive(Address("s:1"), Hello(unknown_node, None, False, NO_START, b""))
    [(to, hello)] = a.sent()
    assert to == "s:1"
    assert hello.receiver == identity(2, generation=0, start=0)


# -- clone detection


def peer_view_after(*starts: ReplicaInfo, seen: int = 0) -> ReplicaInfo:
    """Return the view that a peer sends to the last of ``starts``, after meeting them in order.

    ``seen`` is the highest dot counter that the peer has seen from their replica.
    """
    peer = HandshakeNode("p", identity(9))
    peer.max_counters[starts[0].replica] = seen
    for number, start in enumerate(starts):
        peer.receive(Address(f"s{number}:1"), Hello(start, None, False, NO_START, b""))
    peer_view = peer.sent()[-1][1].receiver if len(starts) == 1 else None
    if peer_view is None:
        peer.receive(Address(f"s{len(starts) - 1}:1"), Hello(starts[-1], None, False, NO_START, b""))
        peer_view = peer.sent()[-1][1].receiver
    assert peer_view is not None
    return peer_view


def test_normal_restart_is_not_a_clone() -> None:
    first, second = (
        identity(1, generation=1, start=5, counter=7),
        identity(1, generation=2, start=6, counter=7),
    )
    peer_view = peer_view_after(first, second, seen=7)
    assert (peer_view.generation, peer_view.counter) == (1, 7)
    assert not indicates_clone(second, peer_view)


def test_directory_restored_from_a_backup_is_a_clone() -> None:
    """The peer knows a later generation of the replica."""
    later, restored = identity(1, generation=5, start=5), identity(1, generation=3, start=6)
    assert indicates_clone(restored, peer_view_after(later, restored))


def test_two_live_nodes_on_a_copied_directory_are_clones() -> None:
    original, clone = identity(1, generation=2, start=5), identity(1, generation=2, start=6)
    assert indicates_clone(clone, peer_view_after(original, clone))


def test_view_of_the_current_or_an_earlier_process_does_not_indicate_a_clone() -> None:
    local = identity(1, generation=2, start=6)
    assert not indicates_clone(local, identity(1, generation=2, start=6, counter=11))
    assert not indicates_clone(local, identity(1, generation=1, start=5, counter=99))


def test_view_of_another_replica_does_not_indicate_a_clone() -> None:
    assert not indicates_clone(identity(1), identity(2, generation=9, counter=99))


def test_node_is_notified_when_its_replica_id_appears_at_another_address() -> None:
    peer = HandshakeNode("p", identity(9))
    peer.receive(
        Address("one:1"), Hello(identity(1, start=5), peer.local, True, peer.local.start_number, b"")
    )
    peer.sent()
    peer.receive(
        Address("two:1"),
        Hello(identity(1, generation=1, start=6), peer.local, True, peer.local.start_number, b""),
    )
    [(to, hello)] = peer.sent()
    assert to == "one:1"
    assert hello.receiver is not None
    assert hello.receiver.start_number != 5


def test_fabricated_replicas_and_clones_cause_bounded_memory_and_traffic() -> None:
    peer = HandshakeNode("p", identity(9))
    for number in range(REPLICAS_MAX + 100):
        peer.receive(Address("liar:1"), Hello(identity(1_000 + number), None, False, NO_START, b""))
    assert len(peer.sent()) == REPLICAS_MAX + 100
    assert len(peer.address_book._replicas) == REPLICAS_MAX
    for number in range(50):
        peer.receive(
            Address(f"liar{number}:1"), Hello(identity(7, start=number + 1), None, False, NO_START, b"")
        )
    assert len(peer.sent()) <= 50 * (1 + CLONES_GREETED_MAX)
