"""Probes a member through helpers, after a direct ping has timed out.

    A --PingReq(7)--> helper --Ping(42)--> B
    A <----Ack(7)---- helper <--Ack(42)--- B

If B does not respond in time, the helper sends ``Nack(7)`` instead. That lets A distinguish a dead target
from a problem of its own (Lifeguard, IV.A).

The *first round* of helpers is random, as in SWIM, which assumes a full mesh. From a spoke of a hub-and-spoke
network, most of them are unreachable, or cannot reach the target either. A probe that is about to fail
therefore gets a *second round* of other helpers. Those that reach the target are *bridges*, and the latest
``BRIDGES_MAX`` of them join the first round of all later probes.

``failure_detector.py`` creates each ``Probe``, times its rounds, counts its nacks, and ends it.
"""

from collections import deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.peer_selection import choose_by_zone
from kvgossip.replica.membership.swim.member_rows import TrackedMember, claim_about, watch_each_other
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.wire.messages import Ack, MemberNews, Nack, Ping, PingReq

LARGE_CLUSTER = 33
"""A cluster is large if more members than this are alive or suspect."""

BRIDGES_MAX = 2
SWEPT_MAX = 128
SWEEP_INTERVALS = 30
"""The minimum time between two sweeps, in multiples of ``probe_interval_ms``."""

RELAYED_MAX = 64
"""The most concurrent pings on behalf of other nodes."""
SEQUENCE_MASK = (1 << 32) - 1


@dataclass(slots=True)
class Probe:
    sequence: int
    target: ReplicaId
    address: Address
    started_ms: int
    deadline_ms: int
    first_round_ms: int | None
    """When to ask the first helpers; None once they have been asked."""
    second_round_ms: int | None = None
    """When to ask further helpers; None if that is not planned, or has been done."""
    helpers: tuple[Address, ...] = ()
    """The members asked in the first round. Empty if none was available."""
    nack_count: int = 0
    is_answered: bool = False

    def next_step_ms(self) -> int:
        steps_ms = (self.first_round_ms, self.second_round_ms, self.deadline_ms)
        return min(at_ms for at_ms in steps_ms if at_ms is not None)

    @property
    def were_helpers_silent(self) -> bool:
        """True if helpers were asked, and not even a nack came back, so that the fault may be local."""
        # A node that returns under a new replica ID is listed twice for a while. A helper can thus have the
        # target's own address, and its silence is then no additional evidence.
        has_asked_others = bool(self.helpers) and self.helpers != (self.address,)
        return has_asked_others and self.nack_count == 0


class Pinger:
    """Numbers all pings from one counter, so that an ack's sequence number identifies its ping."""

    def __init__(self, table: MemberTable, tuning: Tuning, outbox: Outbox, rng: Random) -> None:
        self._table = table
        self._tuning = tuning
        self._outbox = outbox
        self._sequence = rng.getrandbits(31)

    def next_sequence(self) -> int:
        self._sequence = (self._sequence + 1) & SEQUENCE_MASK
        return self._sequence

    def ping(self, target: TrackedMember) -> int:
        """Send a ping, and return its sequence number."""
        sequence = self.next_sequence()
        if target.suspicion is not None:  # inform the suspect, so that it can refute
            self._outbox.send(target.address, MemberNews(records=(), claims=(claim_about(target),)))
        self._outbox.send(target.address, Ping(sequence, target.member.replica, wall_ms=0))
        return sequence

    def timeout_ms(self, target: TrackedMember) -> int:
        if self._table.is_in_other_zone(target):
            return self._tuning.probe_timeout_far_ms
        return self._tuning.probe_timeout_ms


# -- the prober


class IndirectProber:
    """Asks the helpers of both rounds, and remembers those that turn out to be bridges."""

    def __init__(
        self, table: MemberTable, pinger: Pinger, tuning: Tuning, outbox: Outbox, rng: Random
    ) -> None:
        self._table = table
        self._pinger = pinger
        self._tuning = tuning
        self._outbox = outbox
        self._rng = rng
        self._bridges: deque[Address] = deque(maxlen=BRIDGES_MAX)
        self._next_sweep_ms = 0
        self._sequence: int | None = None
        self._candidates: list[Address] = []
        """The helpers of the latest second round, which belongs to the probe ``_sequence``."""

    def run_first_round(self, probe: Probe) -> None:
        helpers = [helper.address for helper in self._choose_helpers(probe.target)]
        helpers += self.live_bridges(excluded=[probe.address, *helpers])
        if not helpers:  # retry the direct ping instead
            self._outbox.send(probe.address, Ping(probe.sequence, probe.target, wall_ms=0))
            return
        probe.helpers = tuple(helpers)
        self._ask(helpers, probe)

    def run_second_round(self, probe: Probe, now_ms: int) -> None:
        """Ask further helpers. This is called only if the first round had helpers, and brought no ack.

        If all of them sent nacks, the target is probably dead. The deadline is then not extended, so that a
        real failure is detected on time. A large cluster saves the messages too, and skips the round if the
        target is in this node's zone.
        """
        target = self._table.peers.get(probe.target)
        if target is None or target.suspicion is not None:
            return  # this round serves to avoid a false suspicion, and it is too late for that
        is_large_cluster = self._table.present_count > LARGE_CLUSTER
        is_probably_dead = probe.nack_count >= len(probe.helpers)
        # Helpers usually share this node's links to other zones, so for a target there, nacks prove less.
        if is_large_cluster and is_probably_dead and not self._table.is_in_other_zone(target):
            return
        helpers = self._choose_further_helpers(probe, target, now_ms)
        self._sequence, self._candidates = probe.sequence, helpers
        self._ask(helpers, probe)
        if helpers and not is_probably_dead:  # give the new helpers time to respond
            probe.deadline_ms = max(probe.deadline_ms, now_ms + self._pinger.timeout_ms(target))

    def handle_ack(self, sender: Address, sequence: int) -> None:
        """Remember ``sender`` as a bridge if it reached the target in the latest second round.

        An ack counts even if its probe has ended, so that a slow or a second bridge is found too.
        """
        if sequence == self._sequence and sender in self._candidates and sender not in self._bridges:
            self._bridges.append(sender)

    def live_bridges(self, excluded: Collection[Address]) -> list[Address]:
        if not self._bridges:
            return []
        live = (peer.address for peer in self._table.watched())
        return [address for address in live if address in self._bridges and address not in excluded]

    def _choose_helpers(self, target: ReplicaId) -> list[TrackedMember]:
        """Return up to ``probe_helpers`` (SWIM's k) random, unsuspected members, mostly from this zone."""
        same_zone: list[TrackedMember] = []
        other_zone: list[TrackedMember] = []
        zone = self._table.local_member.zone
        for peer in self._possible_helpers(target):
            if peer.member.replica != target:
                (same_zone if peer.member.zone == zone else other_zone).append(peer)
        return choose_by_zone(self._rng, same_zone, other_zone, count=self._tuning.probe_helpers)

    def _possible_helpers(self, target: ReplicaId) -> list[TrackedMember]:
        """Return the unsuspected members that have links to both this node and the target."""
        member = self._table.find(target)
        peers = (peer for peer in self._table.watched() if peer.suspicion is None)
        return [peer for peer in peers if member is None or watch_each_other(peer.member, member)]

    def _ask(self, helpers: Sequence[Address], probe: Probe) -> None:
        for address in helpers:
            self._outbox.send(address, PingReq(probe.sequence, probe.target))

    def _choose_further_helpers(self, probe: Probe, target: TrackedMember, now_ms: int) -> list[Address]:
        """Choose the helpers of a second round, without randomness.

        Just after links have failed, a node cannot know which member is the hub, so the second round is a
        *sweep* of all members, up to ``SWEPT_MAX``. Sweeps are rate-limited. Between sweeps, the second round
        goes to the few members from which a frame arrived most recently.
        """
        excluded = (probe.address, *probe.helpers)
        peers = [peer for peer in self._possible_helpers(probe.target) if peer.address not in excluded]
        # A large cluster asks only members that this node has heard from, to avoid opening connections.
        if self._table.present_count > LARGE_CLUSTER:
            peers = [peer for peer in peers if peer.heard_ms is not None]
        peers.sort(key=lambda peer: peer.heard_ms or 0, reverse=True)  # most recently heard first
        local_zone = self._table.local_member.zone
        if target.member.zone != local_zone:
            # Members of this node's zone come last: they usually share its links to other zones.
            peers.sort(key=lambda peer: peer.member.zone == local_zone)
        count = self._tuning.probe_helpers
        uses_helpers = count > 0
        would_omit_peers = len(peers) > count
        is_sweep = uses_helpers and would_omit_peers and now_ms >= self._next_sweep_ms
        if is_sweep:
            count = SWEPT_MAX
            self._next_sweep_ms = now_ms + SWEEP_INTERVALS * self._tuning.probe_interval_ms
        return [peer.address for peer in peers[:count]]


# -- the helper


@dataclass(frozen=True, slots=True)
class _RelayedPing:
    requester: Address
    sequence: int
    """The requester's sequence number, under which the ack or nack is returned."""
    nack_ms: int
    """When to send a nack if the target has not responded."""


class PingRelay:
    def __init__(self, table: MemberTable, pinger: Pinger, outbox: Outbox) -> None:
        self._table = table
        self._pinger = pinger
        self._outbox = outbox
        self._relayed: dict[int, _RelayedPing] = {}
        """The pings that this node has sent as a helper, by its own sequence number."""

    def handle_ping_req(self, sender: Address, request: PingReq, now_ms: int) -> None:
        target = self._table.peers.get(request.target)
        if target is None or len(self._relayed) >= RELAYED_MAX:
            return
        sequence = self._pinger.ping(target)
        nack_ms = now_ms + self._pinger.timeout_ms(target)
        self._relayed[sequence] = _RelayedPing(sender, request.sequence, nack_ms)

    def try_forward_ack(self, ack: Ack) -> bool:
        """Pass the ack on, and return True, if this node sent its ping as a helper."""
        relayed = self._relayed.pop(ack.sequence, None)
        if relayed is not None:
            fingerprint = self._table.fingerprint_for(relayed.requester)
            self._outbox.send(relayed.requester, Ack(relayed.sequence, fingerprint, wall_ms=0))
        return relayed is not None

    def send_due_nacks(self, now_ms: int) -> None:
        due = [sequence for sequence, relayed in self._relayed.items() if now_ms >= relayed.nack_ms]
        for sequence in due:
            relayed = self._relayed.pop(sequence)
            self._outbox.send(relayed.requester, Nack(relayed.sequence))

    def cancel_all(self) -> None:
        self._relayed.clear()

    def deadlines_ms(self) -> list[int]:
        return [relayed.nack_ms for relayed in self._relayed.values()]
