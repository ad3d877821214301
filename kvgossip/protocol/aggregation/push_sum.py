"""One epoch of push-sum with uniform gossip. ``AggregatePush`` carries a share.

Unlike Kempe et al., we do not assume a reliable network. A lost share would bias the result, especially early
in the epoch, so the sender retransmits each share until it is acknowledged (``AggregateAnswer``), and the
receiver ignores duplicates. If no acknowledgment arrives, the sender assumes that the peer is gone and
reclaims the share.

Invariant (mass conservation): all mass of an epoch is on a node, is in an unacknowledged share, or was on a
node that has since crashed. The one exception is that a share counts twice if the receiver accepted it and
every acknowledgment was lost.

There are two alternatives. Sending each peer the running total of its shares would need no acknowledgments,
but requires fixed neighbors, which mix more slowly and may disappear. Push-pull averaging converges faster,
but both sides must update atomically.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.model.aggregate import Mass
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import EPOCH_MAX, AggregateAnswer, AggregatePush

ACK_TIMEOUT_MS = 500
"""The retransmission timeout of a share: two round trips around the world."""
TRIES_MAX = 6
SHARES_MAX = 4_096
"""The most shares that a node accepts per epoch. Correct peers send it about one per round."""
EPOCH_MODULUS = EPOCH_MAX + 1
SAMPLES_MAX = 16
"""How many recent masses ``PushSum.samples`` keeps. A round adds about two: one local and one received."""


class EpochId(NamedTuple):
    """Identifies an epoch by its number and its starter, since two nodes may pick the same number.

    Numbers wrap around (serial numbers, RFC 1982), so a faulty node cannot block all future epochs by
    announcing the highest number.
    """

    number: int
    starter: ReplicaId

    def is_later(self, other: "EpochId") -> bool:
        """Compare epoch numbers. A tie goes to the lower starter ID, which normally starts the epochs."""
        ahead = self.ahead_of(other)
        return 0 < ahead < EPOCH_MODULUS // 2 or (not ahead and self.starter < other.starter)

    def ahead_of(self, other: "EpochId") -> int:
        return (self.number - other.number) % EPOCH_MODULUS

    def next(self, starter: ReplicaId) -> "EpochId":
        return EpochId((self.number + 1) % EPOCH_MODULUS, starter)


@dataclass(slots=True)
class _Share:
    """Mass that has been sent but not yet acknowledged."""

    to: Address
    mass: Mass
    sent_ms: int
    sent_count: int = 1


class PushSum:
    def __init__(
        self, epoch: EpochId, mass: Mass, *, ends_ms: int, sequences: Iterator[int], outbox: Outbox
    ) -> None:
        self.epoch = epoch
        self.mass = mass
        self.ends_ms = ends_ms
        self.samples: deque[Mass] = deque(maxlen=SAMPLES_MAX)
        """The latest local and received masses. Their spread indicates the error of the estimate."""
        self._sequences = sequences
        self._outbox = outbox
        self._unacked: dict[int, _Share] = {}
        self._accepted: set[tuple[Address, int]] = set()
        """The sender and sequence number of each share that was added, to detect duplicates."""

    def handle_round(self, to: Address | None, now_ms: int) -> None:
        """Send half of the mass to ``to``, which is None if there is no live peer."""
        self._retransmit(now_ms)
        if to is not None:
            self.mass = self.mass.halved()
            sequence = next(self._sequences)
            self._unacked[sequence] = _Share(to, self.mass, now_ms)
            self._send(sequence, now_ms)
        self.samples.append(self.mass)

    def accept_share(self, sender: Address, push: AggregatePush) -> bool:
        """Add a received share to the local mass, ignoring duplicates. Return False if it is rejected."""
        share_id = (sender, push.sequence)
        if share_id in self._accepted:
            return True
        merged = self.mass.plus(push.mass)
        # Only a faulty peer can cause an impossibly large weight or node count, or this many shares.
        if not merged.is_bounded or len(self._accepted) >= SHARES_MAX:
            return False
        self._accepted.add(share_id)
        self.mass = merged
        self.samples.append(push.mass)
        return True

    def handle_response(self, sender: Address, response: AggregateAnswer) -> bool:
        """Process the response to a share. Return False if it matches no share of this epoch.

        If the peer is in another epoch, it has not accepted the share, so this node reclaims it.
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
