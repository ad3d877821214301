"""A node of the membership simulator, which runs only the production SWIM protocol and codec.

There is no ``Hello`` handshake. Any frame counts as a sign of life from the replica at the sender's address,
and the first frame after a restart takes the place of the handshake.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import Member, MemberRow, MemberState
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.handshake import MEMBER_MESSAGES, MEMBER_TABLE_MESSAGES
from kvgossip.replica.membership.swim.member_table import MemberChange
from kvgossip.replica.membership.swim.membership import Membership
from kvgossip.wire import codec
from tests.simulation.world.checker import Violation


class MemberNode:
    """One generation of a member. A restart creates a new instance."""

    def __init__(
        self,
        me: Member,
        known: Iterable[MemberRow],
        *,
        seeds: tuple[Address, ...],
        replica_ids: Mapping[Address, ReplicaId],
        tuning: Tuning,
        rng: Random,
        now_ms: int,
    ) -> None:
        self.replica = me.replica
        self.address = me.peer
        self.is_running = True
        self.is_frozen = False
        self.is_leaving = False
        self.backlog: list[tuple[Address, ReplicaId, bytes]] = []
        self.timer_us: int | None = None
        """When the timer that the cluster has scheduled for this node fires, if there is one."""
        self.sent_bytes = 0
        self.sent_frames: Counter[str] = Counter()
        self._tuning = tuning
        self._outbox = Outbox()
        # The replica at each address with which a handshake counts as done. All initial nodes share the first
        # mapping, to save memory. The second holds this node's later changes.
        self._initial_replica_ids, self._replica_ids = replica_ids, dict[Address, ReplicaId]()
        self.membership = Membership(me, known, tuning=tuning, rng=rng, outbox=self._outbox, now_ms=now_ms)
        self.membership.set_seeds(seeds)

    # -- inputs

    def receive(self, sender: Address, replica: ReplicaId, data: bytes, now_ms: int) -> None:
        message, updates = codec.decode_frame(data)
        assert isinstance(message, MEMBER_MESSAGES)
        if self._replica_ids.get(sender, self._initial_replica_ids.get(sender)) != replica:
            self._replica_ids[sender] = replica
            self.membership.handle_handshake(sender, replica)
        self.membership.handle_peer_activity(replica, now_ms)
        self.membership.receive(sender, message, now_ms)
        if updates is not None:
            self.membership.receive(sender, updates, now_ms)

    def handle_timer(self, now_ms: int) -> None:
        self.membership.handle_timer(now_ms)

    def leave(self) -> None:
        self.is_leaving = True
        self.membership.leave()

    # -- outputs

    def take_frames(self) -> Iterator[tuple[Address, bytes]]:
        """Drain the outgoing frames, with membership updates piggybacked on them."""
        for to, message in self._outbox.take():
            is_table_message = isinstance(message, MEMBER_TABLE_MESSAGES)
            updates = (
                None if is_table_message else self.membership.take_piggyback(self._tuning.news_bytes_max)
            )
            data = codec.encode(message, updates)
            self.sent_bytes += len(data)
            self.sent_frames[type(message).__name__] += 1
            yield to, data

    def take_changes(self) -> list[MemberChange]:
        # Nothing is persisted here, so the list of dropped members is only drained.
        self.membership.table.take_unsaved()
        return self.membership.table.take_changes()

    # -- queries

    @property
    def is_awake(self) -> bool:
        return self.is_running and not self.is_frozen

    @property
    def me(self) -> Member:
        return self.membership.table.local_member

    @property
    def incarnation(self) -> int:
        return self.membership.table.claim.incarnation

    def state_of(self, replica: ReplicaId) -> MemberState | None:
        peer = self.membership.table.peers.get(replica)
        return None if peer is None else peer.claim.state

    def sees_alive(self, replica: ReplicaId, generation: Generation) -> bool:
        peer = self.membership.table.peers.get(replica)
        return (
            peer is not None
            and peer.claim.state is MemberState.ALIVE
            and peer.is_confirmed
            and peer.claim.generation == generation
        )

    def rows(self) -> list[MemberRow]:
        """Return the member table as a real node would persist it."""
        peers = self.membership.table.peers.values()
        return [MemberRow(peer.member, peer.claim, 0) for peer in peers]

    def check(self) -> None:
        """Check the node's invariants. Raises ``Violation``."""
        try:
            self.membership.check_invariants()
        except AssertionError as error:
            raise Violation("Invariants", f"{self.address}: {error}") from None
        claim = self.membership.table.claim
        # Only a node decides its own state: it must refute a suspicion about itself, never adopt it.
        expected = MemberState.LEFT if self.is_leaving else MemberState.ALIVE
        if claim.state is not expected:
            raise Violation("OwnWordOnly", f"{self.address} holds itself {claim.state.name.lower()}")
