"""One epoch of push-sum at one node: each round it halves what it holds and sends one half.

Kempe, Dobra, Gehrke, "Gossip-Based Computation of Aggregate Information" (2003), protocol Push-Sum with
uniform gossip. We leave the paper where it takes the network for reliable. A lost share would bias the
epoch, the worse the earlier it is lost, so a share is sent again until it is answered, and taken once,
however often it comes. One that nobody answers for is taken back: it was sent to a node that is gone.

Invariant: all mass of an epoch is held by a node, or is in an unanswered share, or was held by a node that
has crashed since. There is one exception: a share counts twice if its receiver took it and all answers were
lost.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.model.aggregate import Mass
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.codec import EPOCH_MAX
from kvgossip.wire.messages import AggregateAnswer, AggregatePush

ACK_TIMEOUT_MS = 500
"""A share that is unanswered for this long is sent again: two round trips around the world."""
TRIES_MAX = 6
"""Sends of one share until it is taken back."""
SHARES_MAX = 4_096
"""Shares that one node takes in an epoch. Honest peers send it about one in each round."""
EPOCH_MODULUS = EPOCH_MAX + 1
SAMPLES_MAX = 16
"""Masses that the spread of the estimates is taken from: those held and received in eight rounds."""


class EpochId(NamedTuple):
    """The name of an epoch: its number, and the node that began it, because two may use one number.

    Numbers wrap around (serial numbers, RFC 1982). So there is no last one, with which a lying node could end
    all epochs.
    """

    number: int
    starter: ReplicaId

    def is_later(self, other: "EpochId") -> bool:
        """Compare numbers. If they are equal, the epoch of the lesser starter is the later one, because that
        node begins when all goes well."""
        ahead = self.ahead_of(other)
        return 0 < ahead < EPOCH_MODULUS // 2 or (not ahead and self.starter < other.starter)

    def ahead_of(self, other: "EpochId") -> int:
        return (self.number - other.number) % EPOCH_MODULUS

    def next(self, starter: ReplicaId) -> "EpochId":
        return EpochId((self.number + 1) % EPOCH_MODULUS, starter)


@dataclass(slots=True)
class _Share:
    """Mass on its way."""

    to: Address
    mass: Mass
    sent_ms: int
    sent_count: int = 1


class PushSum:
    """What this node holds of an epoch, and the shares that it has sent and that are not answered yet."""

    def __init__(
        self, epoch: EpochId, mass: Mass, *, ends_ms: int, sequences: Iterator[int], outbox: Outbox
    ) -> None:
        self.epoch = epoch
        self.mass = mass
        self.ends_ms = ends_ms
        self.samples: deque[Mass] = deque(maxlen=SAMPLES_MAX)
        self._sequences = sequences
        self._outbox = outbox
        self._unacked: dict[int, _Share] = {}
        self._accepted: set[tuple[Address, int]] = set()

    def handle_round(self, to: Address | None, now_ms: int) -> None:
        """Send one half of the mass to ``to``. Without a live peer (None) the round passes."""
        self._retransmit(now_ms)
        if to is not None:
            self.mass = self.mass.halved()
            sequence = next(self._sequences)
            self._unacked[sequence] = _Share(to, self.mass, now_ms)
            self._send(sequence, now_ms)
        self.samples.append(self.mass)

    def accept_share(self, sender: Address, push: AggregatePush) -> bool:
        """Add a share of this epoch. False if it is refused. One that comes again changes nothing."""
        share_id = (sender, push.sequence)
        if share_id in self._accepted:
            return True
        merged = self.mass.plus(push.mass)
        if not merged.is_bounded or len(self._accepted) >= SHARES_MAX:
            return False
        self._accepted.add(share_id)
        self.mass = merged
        self.samples.append(push.mass)
        return True

    def handle_response(self, sender: Address, response: AggregateAnswer) -> bool:
        """Take an answer. False if it belongs to no share of this epoch.

        If the peer has not taken the share, it is added again here.
        """
        share = self._unacked.get(response.sequence)
        if share is None or share.to != sender:
            return False
        del self._unacked[response.sequence]
        if EpochId(response.epoch, response.starter) != self.epoch:
            self.mass = self.mass.plus(share.mass)
        return True

    def check_invariants(self) -> None:
        assert self.mass.is_bounded
        assert len(self._accepted) <= SHARES_MAX

    def _retransmit(self, now_ms: int) -> None:
        for sequence, share in list(self._unacked.items()):
            if now_ms - share.sent_ms < ACK_TIMEOUT_MS:
                continue
            if share.sent_count == TRIES_MAX:
                del self._unacked[sequence]
                self.mass = self.mass.plus(share.mass)
                continue
            share.sent_ms = now_ms
            share.sent_count += 1
            self._send(sequence, now_ms)

    def _send(self, sequence: int, now_ms: int) -> None:
        share = self._unacked[sequence]
        push = AggregatePush(*self.epoch, sequence, max(self.ends_ms - now_ms, 0), share.mass)
        self._outbox.send(share.to, push)
