"""Cluster-wide counts, sums and averages by push-sum gossip.

Source: Kempe, Dobra, Gehrke, "Gossip-Based Computation of Aggregate Information" (2003).

An *epoch* is one run of the algorithm. A node's *mass* is its portion of the cluster's metric sums, node
count and weight (``model/aggregate.py``). Every node starts with its own metrics and a count of 1, but only
the *starter* of the epoch has a weight of 1. In each round, a node sends half of its mass, a *share*, to a
random peer. The totals are conserved, so on every node, sum / weight converges to the cluster's total, and
sum / count to its average.

An epoch has a bounded number of rounds, and nothing is sent between epochs. The live member with the lowest
replica ID starts an epoch every ``aggregate_interval_ms`` by its own clock. If it fails to, the next member
takes over a little later, and so on. Every epoch begins with fresh values. Mass lost in a crash therefore
affects one epoch only, and the next epoch reflects membership changes (Jelasity, Montresor, Babaoglu,
"Gossip-based Aggregation in Large Dynamic Networks", 2005).

A node joins a later epoch when it receives one of its shares. A response can also reveal a later epoch, but
does not say when that epoch ends. The node then only abandons its own epoch, and waits for a share.

Epochs are periodic rather than started by a request, so that a request is answered immediately and cannot
generate cluster traffic.

Too little mass would pass between the borders of large zones (``membership/border``). Such a cluster runs no
epochs, and adds up the loads that its members have published.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from itertools import count
from math import ceil, log2
from random import Random
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.model.aggregate import NO_MASS, Aggregate, Estimate, Mass, initial_mass
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import Load
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.swim.dissemination import ChooseAddresses
from kvgossip.wire.messages import EPOCH_MAX, EPOCH_MS_MAX, AggregateAnswer, AggregatePush

ACK_TIMEOUT_MS = 500
"""The retransmission timeout of a share: two round trips around the world."""
TRIES_MAX = 6
SHARES_MAX = 4_096
"""The most shares that a node accepts per epoch. Correct peers send it about one per round."""
EPOCH_MODULUS = EPOCH_MAX + 1
SAMPLES_MAX = 16
"""How many recent masses ``PushSum.samples`` keeps. A round adds about two: one local and one received."""

ROUND_MS = 250
"""The length of a round. It should be longer than a share takes to arrive."""
ROUNDS_BASE = 16
ROUNDS_PER_DOUBLING = 3
"""The rounds added to ``ROUNDS_BASE`` for each doubling of the cluster size.

The total is 1.5 times the rounds needed for an error of 1%. See docs/internals/protocol.md.
"""
START_DELAY_MS = 3_000
"""The delay before a node starts an epoch, after startup or after learning of a later epoch.

A peer's share will probably arrive sooner, and the node then joins that peer's epoch instead.
"""
TAKEOVER_DELAY_MS = 3_000
"""The extra delay per live node with a lower ID. It lets that node's epoch reach all members."""


class EpochId(NamedTuple):
    """Identifies an epoch by its number and its starter, since two nodes may pick the same number.

    Numbers wrap around (serial numbers, RFC 1982), so a faulty node cannot block all future epochs by
    announcing the highest number.
    """

    number: int
    starter: ReplicaId

    def is_later(self, other: EpochId) -> bool:
        """Compare epoch numbers. A tie goes to the lower starter ID, which normally starts the epochs."""
        ahead = self.ahead_of(other)
        return 0 < ahead < EPOCH_MODULUS // 2 or (not ahead and self.starter < other.starter)

    def ahead_of(self, other: EpochId) -> int:
        return (self.number - other.number) % EPOCH_MODULUS

    def next(self, starter: ReplicaId) -> EpochId:
        return EpochId((self.number + 1) % EPOCH_MODULUS, starter)


@dataclass(slots=True)
class _Share:
    """Mass that has been sent but not yet acknowledged."""

    to: Address
    mass: Mass
    sent_ms: int
    sent_count: int = 1


class PushSum:
    """One epoch of push-sum with uniform gossip. ``AggregatePush`` carries a share.

    Unlike Kempe et al., we do not assume a reliable network. A lost share would bias the result, especially
    early in the epoch, so the sender retransmits each share until it is acknowledged (``AggregateAnswer``),
    and the receiver ignores duplicates. If no acknowledgment arrives, the sender assumes that the peer is
    gone and reclaims the share.

    Invariant (mass conservation): all mass of an epoch is on a node, is in an unacknowledged share, or was on
    a node that has since crashed. The one exception is that a share counts twice if the receiver accepted it
    and every acknowledgment was lost.

    There are two alternatives. Sending each peer the running total of its shares would need no
    acknowledgments, but requires fixed neighbors, which mix more slowly and may disappear. Push-pull
    averaging converges faster, but both sides must update atomically.
    """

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


class _Participation(NamedTuple):
    """The circumstances in which this node joined an epoch."""

    joined_ms: int
    live_peers: frozenset[ReplicaId]
    """Compared with the live peers at the end, to count the membership changes during the epoch."""
    added_own_values: bool


class Aggregation(Component):
    def __init__(
        self,
        tuning: Tuning,
        rng: Random,
        outbox: Outbox,
        *,
        read_local_id: Callable[[], ReplicaId],
        read_live: Callable[[], Collection[ReplicaId]],
        count_members: Callable[[], int],
        choose_peers: ChooseAddresses,
        read_load: Callable[[], Load],
        read_published: Callable[[int], Estimate | None] = lambda now_ms: None,
        now_ms: int,
    ) -> None:
        """``read_live`` returns the reachable peers. ``count_members`` includes this node.

        ``read_published`` returns the sum of the published loads if that replaces the epochs.
        """
        self._read_published = read_published
        self._interval_ms = tuning.aggregate_interval_ms
        self._outbox = outbox
        self._read_local_id = read_local_id
        self._read_live = read_live
        self._count_members = count_members
        self._choose_peers = choose_peers
        self._read_load = read_load
        self._epochs = EpochTracker(self._interval_ms)
        self._running: PushSum | None = None
        """The run of the current epoch, or None between epochs."""
        self._estimate: Estimate | None = None
        self._sequences = count(rng.randrange(1 << 24))
        """Starts at a random number, so that shares are not confused with those sent before a restart."""
        self._participation = _Participation(now_ms, frozenset(), added_own_values=False)
        self._next_round_ms = now_ms
        self._next_epoch_ms = now_ms + START_DELAY_MS
        self._has_yielded_to_lower_ids = False
        """True once this node has postponed a due epoch, so that a member with a lower ID can start it."""

    # -- queries

    def aggregate(self, metric: str, now_ms: int) -> Aggregate | None:
        """The last estimate; None before the first. Raises ``ValueError`` for an unknown metric."""
        estimate = self._read_published(now_ms) or self._estimate
        return None if estimate is None else estimate.aggregate(metric, now_ms)

    # -- inputs

    def receive(self, sender: Address, message: AggregatePush | AggregateAnswer, now_ms: int) -> None:
        """Handle a peer's share (``AggregatePush``), or the response to a share of this node."""
        if isinstance(message, AggregatePush):
            self._handle_push(sender, message, now_ms)
        elif self._running is not None:
            matches_own_share = self._running.handle_response(sender, message)
            if matches_own_share:
                self._abandon_epoch_if_superseded(EpochId(message.epoch, message.starter), now_ms)

    def handle_timer(self, now: Now) -> None:
        now_ms = now.monotonic_ms
        running = self._running
        if running is None:
            if now_ms >= self._next_epoch_ms:
                self._handle_epoch_due(now_ms)
        elif now_ms >= running.ends_ms:
            self._finish_epoch(running)
        elif now_ms >= self._next_round_ms:
            self._next_round_ms = now_ms + ROUND_MS
            peer = next(iter(self._choose_peers(1)), None)
            running.handle_round(peer, now_ms)

    def next_deadline_ms(self) -> int:
        running = self._running
        return self._next_epoch_ms if running is None else min(self._next_round_ms, running.ends_ms)

    def check_invariants(self) -> None:
        if self._running is not None:
            assert self._running.epoch == self._epochs.current
            self._running.check_invariants()

    # -- epoch selection

    def _handle_epoch_due(self, now_ms: int) -> None:
        """Start the next epoch, or first give the members with lower IDs time to do so."""
        local_id, live = self._read_local_id(), self._read_live()
        lower_ids = [replica for replica in live if replica < local_id]
        is_cut_off = not live and self._count_members() > 1
        if self._read_published(now_ms) is not None:
            self._next_epoch_ms = now_ms + self._interval_ms
        elif is_cut_off:
            self._next_epoch_ms = now_ms + START_DELAY_MS  # an epoch would count only this node
        elif lower_ids and not self._has_yielded_to_lower_ids:
            self._has_yielded_to_lower_ids = True
            self._next_epoch_ms = now_ms + len(lower_ids) * TAKEOVER_DELAY_MS
        else:
            self._start_epoch(now_ms)

    def _start_epoch(self, now_ms: int) -> None:
        # In a cluster of one node, the epoch needs no rounds and ends at once.
        duration_ms = epoch_ms(self._count_members()) if self._read_live() else 0
        mass = initial_mass(self._read_load(), is_starter=True)
        self._join(self._epochs.next_epoch(self._read_local_id()), mass, duration_ms, now_ms)

    def _handle_push(self, sender: Address, push: AggregatePush, now_ms: int) -> None:
        """Join the share's epoch if allowed, add the share, and respond with this node's epoch.

        A response with the same epoch acknowledges the share, and one with another epoch makes the sender
        take it back. If this node rejects a share of the running epoch as invalid, it stays silent, because
        its response would count as an acknowledgment.
        """
        epoch = EpochId(push.epoch, push.starter)
        if push.remaining_ms and self._epochs.may_join(epoch, now_ms):
            # A node that joins in the second half of an epoch passes shares on, but adds no values of its
            # own. They would not spread in time, and the node has not tracked the membership changes since
            # the epoch started.
            is_early = 2 * push.remaining_ms >= epoch_ms(self._count_members())
            mass = initial_mass(self._read_load(), is_starter=False) if is_early else NO_MASS
            self._join(epoch, mass, push.remaining_ms, now_ms)
        if epoch == self._epochs.current and self._running is not None:
            is_accepted = self._running.accept_share(sender, push)
            if not is_accepted:
                return
        self._outbox.send(sender, AggregateAnswer(*self._epochs.current, push.sequence))

    def _join(self, epoch: EpochId, mass: Mass, remaining_ms: int, now_ms: int) -> None:
        self._epochs.record_joined(epoch, now_ms)
        self._running = PushSum(
            epoch, mass, ends_ms=now_ms + remaining_ms, sequences=self._sequences, outbox=self._outbox
        )
        self._next_round_ms = now_ms
        self._participation = _Participation(
            now_ms, frozenset(self._read_live()), added_own_values=mass is not NO_MASS
        )
        self._next_epoch_ms = now_ms + self._interval_ms
        self._has_yielded_to_lower_ids = False
        if not remaining_ms:
            self._finish_epoch(self._running)

    def _abandon_epoch_if_superseded(self, epoch: EpochId, now_ms: int) -> None:
        if not self._epochs.may_join(epoch, now_ms):
            return
        self._running = None
        self._epochs.record_missed(epoch)
        self._next_epoch_ms = now_ms + START_DELAY_MS

    def _finish_epoch(self, running: PushSum) -> None:
        self._running = None
        estimate = Estimate(
            epoch=running.epoch.number,
            read_ms=self._participation.joined_ms,
            mass=running.mass,
            seen=tuple(running.samples),
            member_count=self._count_members(),
            changed_count=len(self._participation.live_peers.symmetric_difference(self._read_live())),
        )
        if not estimate.is_plausible:
            # The epoch counted at most half of the known members. A faulty member may have drawn this node
            # alone into an epoch with a high number, after which it would reject the others' epochs as old.
            self._epochs.discard_current()
        elif self._participation.added_own_values:
            self._estimate = estimate


def epoch_ms(member_count: int) -> int:
    rounds = ROUNDS_BASE + ROUNDS_PER_DOUBLING * ceil(log2(max(member_count, 2)))
    return min(rounds * ROUND_MS, EPOCH_MS_MAX)


# -- epoch numbers


EPOCH_JUMP_MAX = 10_000
"""How far an epoch number may be ahead of the local one: about a week of epochs."""
JOINS_MAX = 3
"""The most epochs that a node joins per interval. Only a member that keeps restarting epochs exceeds it."""

_NO_REPLICA = ReplicaId(0)
_NO_EPOCH = EpochId(0, _NO_REPLICA)
"""What a node reports to its peers before it joins its first epoch, and after ``discard_current``."""


class EpochTracker:
    """Decides which epochs this node may join, and numbers those that it starts.

    A node only moves on to later epochs, so that all nodes end up in the same one. A faulty member can do
    limited damage: numbers jump by at most ``EPOCH_JUMP_MAX``, and a node joins at most ``JOINS_MAX`` epochs
    per interval. While a member keeps restarting epochs, the last estimate is retained, and its age reveals
    the problem.
    """

    def __init__(self, interval_ms: int) -> None:
        self._interval_ms = interval_ms
        self.current = _NO_EPOCH
        self._missed: EpochId | None = None
        """A later epoch that a peer has reported, but that this node has not joined."""
        self._joined_ms: deque[int] = deque(maxlen=JOINS_MAX)

    def may_join(self, epoch: EpochId, now_ms: int) -> bool:
        if epoch.starter == _NO_REPLICA:
            return False  # the peer is in no epoch
        recent_joins = [at_ms for at_ms in self._joined_ms if now_ms - at_ms < self._interval_ms]
        if len(recent_joins) >= JOINS_MAX:
            return False
        if self.current == _NO_EPOCH:
            return True
        return epoch.is_later(self.current) and epoch.ahead_of(self.current) <= EPOCH_JUMP_MAX

    def next_epoch(self, starter: ReplicaId) -> EpochId:
        """Continue from the latest known number, so that the peers accept the new epoch."""
        latest = self.current if self._missed is None else self._missed
        return latest.next(starter)

    def record_joined(self, epoch: EpochId, now_ms: int) -> None:
        self.current = epoch
        self._missed = None
        self._joined_ms.append(now_ms)

    def record_missed(self, epoch: EpochId) -> None:
        self._missed = epoch

    def discard_current(self) -> None:
        """Accept the next epoch that this node learns of, regardless of its number.

        This frees a node that a faulty member has drawn into an epoch far ahead of the other nodes.
        """
        self.current = _NO_EPOCH
