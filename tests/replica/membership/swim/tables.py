"""A harness for SWIM: nodes that exchange frames through the real codec, on a manual clock."""

from collections.abc import Callable, Iterable
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import Member, MemberClaim, MemberRow, MemberState
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.swim.member_table import MemberChange
from kvgossip.replica.membership.swim.membership import Membership
from kvgossip.wire import codec, messages
from kvgossip.wire.messages import MemberMessage

ALIVE, SUSPECT, DOWN = MemberState.ALIVE, MemberState.SUSPECT, MemberState.DOWN
LEFT, FORGOTTEN = MemberState.LEFT, MemberState.FORGOTTEN


def member(
    number: int, *, generation: int = 1, version: int = 1, at: str | None = None, zone: str = ""
) -> Member:
    return Member(
        replica=ReplicaId(number),
        generation=Generation(generation),
        version=version,
        name=f"n{number}",
        peer=Address(at or f"n{number}:1"),
        api=f"n{number}:2",
        software="0.1",
        zone=zone,
    )


def member_claim(state: MemberState = ALIVE, *, incarnation: int = 0, generation: int = 1) -> MemberClaim:
    return MemberClaim(Generation(generation), incarnation, state)


def record(subject: Member, state: MemberState = ALIVE, *, incarnation: int = 0) -> messages.MemberRecord:
    return messages.MemberRecord(subject, MemberClaim(subject.generation, incarnation, state))


def claim(
    number: int, state: MemberState, *, incarnation: int = 0, generation: int = 1, by: int = 0
) -> messages.Claim:
    state_claim = member_claim(state, incarnation=incarnation, generation=generation)
    return messages.Claim(ReplicaId(number), state_claim, ReplicaId(by))


def update_message(*updates: messages.MemberRecord | messages.Claim) -> messages.MemberNews:
    records = tuple(item for item in updates if isinstance(item, messages.MemberRecord))
    return messages.MemberNews(records, tuple(item for item in updates if isinstance(item, messages.Claim)))


def rows(members: Iterable[Member]) -> list[MemberRow]:
    return [MemberRow(known, MemberClaim(known.generation), 0) for known in members]


class SwimNode:
    """One node's ``Membership``, driven by the test."""

    def __init__(
        self,
        local_member: Member | int,
        *known: Member,
        seeds: tuple[str, ...] = (),
        tuning: Tuning | None = None,
        now_ms: int = 0,
        rng_seed: int | None = None,
    ) -> None:
        local_member = member(local_member) if isinstance(local_member, int) else local_member
        self.outbox = Outbox()
        self.tuning = tuning or Tuning()
        self.membership = Membership(
            local_member,
            rows(known),
            tuning=self.tuning,
            rng=Random(local_member.replica if rng_seed is None else rng_seed),
            outbox=self.outbox,
            now_ms=now_ms,
        )
        self.membership.set_seeds([Address(seed) for seed in seeds])
        self.table = self.membership.table

    @property
    def address(self) -> Address:
        return self.table.local_member.peer

    @property
    def replica(self) -> ReplicaId:
        return self.table.local_member.replica

    def sent(self) -> list[tuple[Address, messages.Message]]:
        self.membership.check_invariants()
        return self.outbox.take()

    def receive(self, sender: SwimNode, message: messages.Message, now_ms: int) -> None:
        """Deliver a message as the replica does: first as a heartbeat, and then to its handler."""
        self.receive_unchecked(sender, message, now_ms)
        self.membership.check_invariants()

    def receive_unchecked(self, sender: SwimNode, message: messages.Message, now_ms: int) -> None:
        """Like ``receive``, but check only the message's size, and leave the invariants to the caller."""
        frame = codec.encode(message)
        assert len(frame) <= self.tuning.member_message_bytes_max
        received = codec.decode(frame)
        assert isinstance(received, MemberMessage)
        self.membership.handle_peer_activity(sender.replica, now_ms)
        self.membership.receive(sender.address, received, now_ms)

    def changes(self) -> list[tuple[str, int]]:
        return [(change.kind, change.member.replica) for change in self.take_changes()]

    def take_changes(self) -> list[MemberChange]:
        return self.table.take_changes()

    def known_ids(self) -> set[int]:
        return {peer.member.replica for peer in self.table.known()}

    def live(self) -> set[int]:
        return {peer.member.replica for peer in self.table.live()}

    def state_of(self, number: int) -> MemberState:
        return self.table.peers[ReplicaId(number)].claim.state

    def handle_timer(self, now_ms: int) -> None:
        self.membership.handle_timer(now_ms)


Drops = Callable[[SwimNode, SwimNode], bool]
"""Given the sender and the receiver, returns True if the frame is lost."""


def drops_nothing(sender: SwimNode, receiver: SwimNode) -> bool:
    return False


def deliver_all(
    nodes: list[SwimNode], now_ms: int, *, drops: Drops = drops_nothing, checks_each: bool = True
) -> int:
    """Deliver messages until none are left, and return how many arrived.

    Checking the invariants scans a whole table. Without ``checks_each``, that happens only at the end.
    """
    by_address = {node.address: node for node in nodes}
    count = 0
    receive = SwimNode.receive if checks_each else SwimNode.receive_unchecked
    if checks_each:
        for node in nodes:
            node.membership.check_invariants()  # from here on, ``receive`` checks every change
    while sent := [(node, to, message) for node in nodes for to, message in node.outbox.take()]:
        assert count < 100_000, "they talk for ever"
        for sender, to, message in sent:
            receiver = by_address.get(to)
            if receiver is not None and not drops(sender, receiver):
                count += 1
                receive(receiver, sender, message, now_ms)
    if not checks_each:
        for node in nodes:
            node.membership.check_invariants()
    return count


def run(
    nodes: list[SwimNode], from_ms: int, to_ms: int, *, step_ms: int = 50, drops: Drops = drops_nothing
) -> int:
    """Let time pass; returns how many messages arrived."""
    count = 0
    for now_ms in range(from_ms, to_ms, step_ms):
        for node in nodes:
            if node.membership.next_deadline_ms() <= now_ms:
                node.handle_timer(now_ms)
        count += deliver_all(nodes, now_ms, drops=drops)
    return count


def connected_nodes(*numbers: int, tuning: Tuning | None = None, zone: str = "") -> list[SwimNode]:
    """Return nodes that all consider each other live."""
    everyone = [member(number, zone=zone) for number in numbers]
    nodes = [
        SwimNode(local_member, *(other for other in everyone if other is not local_member), tuning=tuning)
        for local_member in everyone
    ]
    for node in nodes:
        for other in nodes:
            if other is not node:
                node.membership.handle_peer_activity(other.replica, 0)
        node.take_changes()
        node.sent()
    return nodes
