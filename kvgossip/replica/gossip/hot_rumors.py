"""The hot single-key rumors, their schedule, and the policy that chooses their targets and ends them.

A new rumor has its first round at once or within milliseconds, and later rounds are ``rumor_interval_ms``
apart.

A key has at most one hot rumor. A rumor that is retired or overwritten is not removed from the schedule or
from a push in flight. Whoever takes a rumor from there therefore checks ``is_hot`` first.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random

from kvgossip.config import Mechanism, RumorDirection, RumorTargets, Tuning
from kvgossip.model.ids import Address, Key
from kvgossip.model.version_lineage import NO_LINEAGE, VersionLineage
from kvgossip.replica.gossip.pushes import Coalescer
from kvgossip.replica.membership.peer_selection import choose_at_random


@dataclass(slots=True)
class Rumor:
    key: Key
    digest: int
    """The hash of the entry. It identifies the version, but does not order versions."""
    known_by: set[Address]
    """The peers that have sent or acknowledged this version, or that were left to anti-entropy."""
    source: Address | None = None
    """The peer that sent it. It need not be gossiping it, and so cannot count as a successor."""
    useless_count: int = 0
    has_lost_interest: bool = False
    """True if it is sent to no more random peers, and waits only for its successors."""
    successors_until_ms: int | None = None
    """When it stops waiting for successors that do not acknowledge it. None until its first round ends."""
    pending_peers: set[Address] = field(default_factory=set)
    """The peers for which this rumor is queued or unacknowledged."""
    is_scheduled: bool = False
    next_round_ms: int = 0
    is_backup: bool = False
    """True if the origin sends it to every peer itself."""
    held_until_ms: int | None = None
    """When its first round is due, if it waits for the origin to reach every peer. None after that round.

    A later version inherits this time, or a key that is rewritten often would never be forwarded.
    """
    is_unsent_local_write: bool = False
    """True until the first round of a version that came from a client or from another zone.

    This node introduces such a version to its zone, so that round has a separate fanout,
    ``Tuning.own_fanout``.
    """
    lineage: VersionLineage = NO_LINEAGE

    @property
    def has_had_round(self) -> bool:
        return self.successors_until_ms is not None


class HotRumors:
    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self._coalescer = Coalescer(tuning)
        self.by_key: OrderedDict[Key, Rumor] = OrderedDict()
        """The hot rumors, oldest first."""
        self._first_rounds: deque[Rumor] = deque()
        """The new rumors, ordered by ``next_round_ms``."""
        self._later_rounds: deque[Rumor] = deque()
        """All other scheduled rumors, ordered likewise.

        In each of the two queues, a later rumor is never due earlier, so no heap is needed.
        """

    def is_hot(self, rumor: Rumor) -> bool:
        """Return False if the rumor was retired, or replaced by a newer version of its key."""
        return self.by_key.get(rumor.key) is rumor

    def retire(self, rumor: Rumor) -> None:
        del self.by_key[rumor.key]

    def schedule_first_round(self, rumor: Rumor, now_ms: int) -> None:
        """Schedule a new rumor so that a burst of updates shares one message."""
        rumor.is_scheduled = True
        rumor.next_round_ms = self._coalescer.record_update(now_ms)
        self._first_rounds.append(rumor)

    def schedule_later_round(self, rumor: Rumor, now_ms: int) -> None:
        rumor.is_scheduled = True
        rumor.next_round_ms = now_ms + self._tuning.rumor_interval_ms
        self._later_rounds.append(rumor)

    def cancel_delivery(self, rumor: Rumor, address: Address, now_ms: int) -> None:
        """Cancel a rumor's delivery to ``address``, and make sure that it has another round."""
        rumor.pending_peers.discard(address)
        if not rumor.is_scheduled:
            self.schedule_later_round(rumor, now_ms)

    def make_all_due(self, now_ms: int) -> None:
        """Skip the remaining delays, because this node is about to leave, or a peer has reconnected."""
        for rounds in (self._first_rounds, self._later_rounds):
            for rumor in rounds:
                rumor.next_round_ms = now_ms

    def is_first_round_due(self, now_ms: int) -> bool:
        return bool(self._first_rounds) and self._first_rounds[0].next_round_ms <= now_ms

    def run_due_rounds(self, spread: Callable[[Rumor, int], None], now_ms: int) -> None:
        """Call ``spread(rumor, now_ms)`` for each hot rumor whose round is due."""
        # Once the oldest new rumor is due, all new rumors are sent with it, so that they share pushes.
        if self.is_first_round_due(now_ms):
            for _ in range(len(self._first_rounds)):
                self._run_next_round(self._first_rounds, spread, now_ms)
        while self._later_rounds and self._later_rounds[0].next_round_ms <= now_ms:
            self._run_next_round(self._later_rounds, spread, now_ms)

    def deadlines_ms(self) -> list[int]:
        """Return the times at which ``run_due_rounds`` next has work, one for each nonempty queue."""
        return [rounds[0].next_round_ms for rounds in (self._first_rounds, self._later_rounds) if rounds]

    def _run_next_round(
        self, rounds: deque[Rumor], spread: Callable[[Rumor, int], None], now_ms: int
    ) -> None:
        rumor = rounds.popleft()
        rumor.is_scheduled = False
        if self.is_hot(rumor):
            spread(rumor, now_ms)


def uses_ring(tuning: Tuning) -> bool:
    """Return True if the node gossips batches, and its rumors must miss no node.

    A fan-out of 1 leaves no room for a successor beside a random peer. It stays purely random, like the
    paper's other variants, so that experiments show their residue.
    """
    return (
        tuning.mechanism is Mechanism.RUMORS
        and tuning.rumor_ring
        and tuning.fanout > 1
        and tuning.rumor_targets is RumorTargets.INFORMED
        and tuning.rumor_direction is RumorDirection.PUSH
        and tuning.rumor_feedback
        and not tuning.rumor_coin
    )


class RumorPolicy:
    """The variants of Demers et al. 1987, sections 1.2 and 1.4, among which the settings choose.

    * Targets. By default, a round goes to random peers that are not known to have the rumor. *Uniform*
      targeting chooses among all peers. With *direct mail*, the origin sends to every peer, and the peers
      forward nothing.
    * Direction. By default, a node pushes its rumors. With *pull*, it periodically asks a random peer for
      rumors instead. Push-pull does both.
    * Stopping. See ``record_delivery``.
    """

    def __init__(self, tuning: Tuning, rng: Random) -> None:
        self._tuning = tuning
        self._rng = rng
        self.skips_informed_peers = tuning.rumor_targets is not RumorTargets.UNIFORM
        self.uses_direct_mail = tuning.rumor_targets is RumorTargets.MAIL
        self.uses_pull = tuning.rumor_direction is not RumorDirection.PUSH
        self.uses_push = tuning.rumor_direction is not RumorDirection.PULL
        self.uses_ring = uses_ring(tuning)

    def may_send_to(self, rumor: Rumor, address: Address) -> bool:
        """Return True if the rumor may be queued for ``address``. Uniform targeting ignores ``known_by``."""
        if self.skips_informed_peers and address in rumor.known_by:
            return False
        return address not in rumor.pending_peers

    def choose_targets(
        self,
        rumor: Rumor,
        peers: Sequence[Address],
        is_eligible: Callable[[Address], bool],
        *,
        taken: int = 0,
    ) -> list[Address]:
        """Choose the peers for one round: ``fanout``, or ``own_fanout`` for a local write's first round.

        That first round can be wider because no peer has the write yet, so no delivery is wasted. ``taken``
        is the number of successors that the round already has. They leave room for at least one random peer.

        With a ring, the first rounds have normally reached every node. A later round therefore makes only as
        many contacts as can end the rumor.
        """
        if self.uses_direct_mail:
            return list(filter(is_eligible, peers))
        tuning = self._tuning
        if self.uses_ring and rumor.has_had_round:
            count = max(min(tuning.fanout, tuning.rumor_k - rumor.useless_count) - taken, 0)
        else:
            count = max(tuning.fanout - taken, 1) if taken else tuning.fanout
        chosen = choose_at_random(self._rng, peers, count=count, is_eligible=is_eligible)
        if rumor.is_unsent_local_write and taken + len(chosen) < tuning.writer_fanout:
            chosen += choose_at_random(
                self._rng,
                peers,
                count=tuning.writer_fanout - taken - len(chosen),
                is_eligible=lambda address: address not in chosen and is_eligible(address),
            )
        return chosen

    def record_delivery(self, rumor: Rumor, *, was_new: bool) -> bool:
        """Count an acknowledged delivery. Return False if the rumor ends: the node "loses interest".

        With *feedback*, a useful delivery resets the count of useless ones. (Without the reset, a rumor would
        stop sooner. In the paper's model with k = 2, it would miss about 6% of the nodes instead of 4%. A
        ring misses none, so it does without.) Without feedback (*blind*), every delivery counts as useless.
        The *coin* variant stops with probability 1/k instead of counting to k. A timeout counts as neither
        useful nor useless, so that a partition does not end hot rumors.
        """
        if was_new and self._tuning.rumor_feedback:
            if not self.uses_ring:
                rumor.useless_count = 0
            return True
        if self.uses_direct_mail:
            return True  # direct mail continues until every peer has acknowledged
        rumor.useless_count += 1
        if self._tuning.rumor_coin:
            return self._rng.randrange(self._tuning.rumor_k) != 0
        return rumor.useless_count < self._tuning.rumor_k
