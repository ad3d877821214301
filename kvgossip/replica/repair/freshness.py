"""Tracks the node's *staleness*: the time since it last had all the data of at least one peer.

There are two kinds of proof. A complete anti-entropy exchange is the usual one. But housekeeping can delay
exchanges for minutes: tombstone GC or a TTL sweep pauses them, and leaves differences that take
long to compare. The node then sends *freshness probes*, which ask a few peers for their node clocks
(``clock_polls.py``). Once it has committed every write in such a clock, it is fresh as of the time of its
request, whatever has been written since.

A clock says nothing about lost or stale rows. Its proof therefore counts only toward staleness, and never as
a sync for bootstrap, revert or GC. A clock that stays uncovered shows that gossip has missed a write, which
justifies an exchange in the middle of a GC pass.

Staleness includes the time that the host may have been suspended (``Now.asleep_ms``). After a pause, nothing
that began before it counts. An exchange that a peer opens does not show when it began, because its frames may
have waited in a socket. It counts again only after a round trip that this node has started.
"""

from collections.abc import Callable
from dataclasses import dataclass

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.health import Reaction, causes
from kvgossip.model.ids import Address
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.membership.peer_registry import PeerRegistry
from kvgossip.replica.membership.swim.member_rows import TrackedMember
from kvgossip.replica.repair.clock_polls import ClockPoll, ClockPolls, ClockReport
from kvgossip.replica.repair.scheduler import ExchangeScheduler

READ_DELAY_MS = 200
"""How long exchanges must have been delayed before a waiting read triggers a freshness probe."""
IDLE_DELAY_MS = 5_000
"""The same without a read. During a local GC pass, it is ``PROBE_INTERVAL_MS``."""
PROBE_INTERVAL_MS = 1_000
GOSSIP_GRACE_MS = 1_000
"""How long gossip has to deliver the writes in a peer's clock before they count as missed."""
PROBE_LIFETIME_MS = 10_000
SUSPEND_MS_MIN = 100
"""A smaller change of ``Now.asleep_ms`` may be measurement noise."""


@dataclass(slots=True)
class _ClockProbe:
    poll: ClockPoll
    is_answered: bool = False
    target: NodeClock | None = None
    """The peer's clock, unless it is still unknown or cannot serve as proof."""


class Freshness(Component):
    def __init__(
        self,
        peers: PeerRegistry,
        polls: ClockPolls,
        *,
        scheduler: ExchangeScheduler,
        is_collecting: Callable[[], bool],
        is_limited: Callable[[Address], bool],
        now: Now,
    ) -> None:
        self._table = peers.membership.table
        self._address_book = peers.address_book
        self._polls = polls
        self._scheduler = scheduler
        self._is_collecting = is_collecting
        self._is_limited = is_limited
        self._fresh_ms: int | None = None
        """The monotonic time of the latest proof, moved back by the suspends since then."""
        self._asleep_ms = now.asleep_ms
        """The part of the host's suspended time that ``_fresh_ms`` accounts for."""
        self._resumed_ms = now.monotonic_ms - 1
        self._trusts_peers_since_ms: int | None = now.monotonic_ms
        """Since when the exchanges that peers open count. None from a pause until the next proof."""
        self._probes: dict[Address, _ClockProbe] = {}
        self._round_count = 0
        self._last_round_ms = now.monotonic_ms
        self._next_round_ms: int | None = None
        self._read_waits_since_ms: int | None = None

    # -- queries

    def staleness_ms(self, now: Now) -> int | None:
        """Return the age of the latest proof, or None if there has been none since the node started."""
        self._settle_probes()
        return None if self._fresh_ms is None else now.monotonic_ms - self._fresh_ms + self._slept_ms(now)

    def find_peers_ahead(self, now_ms: int) -> list[Address]:
        """Return the probed peers that have, or may have, writes that gossip has failed to deliver here."""
        self._settle_probes()
        return [
            address
            for address, probe in self._probes.items()
            if probe.is_answered and now_ms >= probe.poll.started_ms + GOSSIP_GRACE_MS
        ]

    def next_deadline_ms(self) -> int | None:
        return self._next_round_ms

    def check_invariants(self) -> None:
        is_current = all(probe.poll.started_ms >= self._resumed_ms for probe in self._probes.values())
        assert is_current, "a clock probe has outlasted a pause"

    # -- inputs

    def request(self, now_ms: int) -> None:
        """Record that a read is waiting for a new proof."""
        if self._read_waits_since_ms is None:
            self._read_waits_since_ms = now_ms

    def handle_pause(self, now: Now) -> None:
        """Discard the proofs in progress, because the process or its host has just resumed."""
        self._settle_probes()
        for address in list(self._probes):
            self._end_probe(address)
        if self._fresh_ms is not None:
            self._fresh_ms -= self._slept_ms(now)
        self._resumed_ms, self._asleep_ms = now.monotonic_ms, now.asleep_ms
        self._trusts_peers_since_ms = None

    def record_synced(self, peer: Address, at_ms: int, *, is_initiator: bool) -> None:
        """Record that an exchange has delivered all the data that ``peer`` had at ``at_ms``."""
        probe = self._probes.get(peer)
        if probe is not None and probe.poll.started_ms <= at_ms:
            self._end_probe(peer)
        since_ms = self._trusts_peers_since_ms
        if is_initiator or (since_ms is not None and at_ms >= since_ms):
            self._record_proof(peer, at_ms)

    def _handle_report(self, report: ClockReport, _now_ms: int) -> None:
        probe = self._probes.get(report.address)
        if probe is None or probe.is_answered or report.replica not in probe.poll.reports:
            return
        if report.is_catching_up or not report.stays:
            self._end_probe(report.address)
            return
        probe.is_answered = True
        if report.clock is not None and report.is_vouched:
            probe.target = report.clock

    def react(self, now: Now) -> None:
        """Notice a suspend, and probe peers if that is due."""
        now_ms = now.monotonic_ms
        if self._slept_ms(now):
            self.handle_pause(now)
        self._asleep_ms = min(self._asleep_ms, now.asleep_ms)  # a reading can be too high
        if self._probes:
            self._settle_probes()
            for address, probe in list(self._probes.items()):
                if probe.poll.started_ms <= now_ms - PROBE_LIFETIME_MS:
                    self._end_probe(address)
        self._next_round_ms = self._plan_round()
        if self._next_round_ms is not None and now_ms >= self._next_round_ms:
            self._run_round(now_ms)
            self._next_round_ms = self._plan_round()

    # -- proofs

    def _slept_ms(self, now: Now) -> int:
        slept_ms = now.asleep_ms - self._asleep_ms
        return slept_ms if slept_ms >= SUSPEND_MS_MIN else 0

    def _settle_probes(self) -> None:
        """Turn the clocks that are covered by now into proofs. Doing so lazily keeps commits cheap."""
        for address, probe in list(self._probes.items()):
            if probe.target is not None and self._polls.covers(probe.target):
                self._end_probe(address)
                self._record_proof(address, probe.poll.started_ms)

    def _end_probe(self, address: Address) -> None:
        self._polls.close(self._probes.pop(address).poll)

    def _record_proof(self, peer: Address, at_ms: int) -> None:
        if at_ms <= self._resumed_ms or not self._is_witness(peer):
            return
        self._fresh_ms = at_ms if self._fresh_ms is None else max(self._fresh_ms, at_ms)
        if self._trusts_peers_since_ms is None:
            self._trusts_peers_since_ms = at_ms
        if self._read_waits_since_ms is not None and at_ms >= self._read_waits_since_ms:
            self._read_waits_since_ms = None

    def _is_witness(self, address: Address) -> bool:
        """Return False for a peer that cannot store writes, unless no live peer can.

        Two nodes with full disks would otherwise keep each other fresh while the others accept writes.
        """
        replica = self._address_book.replica_at(address)
        peer = None if replica is None else self._table.peers.get(replica)
        return peer is None or _can_store(peer) or not any(map(_can_store, self._table.live()))

    # -- probing

    def _plan_round(self) -> int | None:
        """Return when to probe next, or None while exchanges run without delay."""
        delayed_ms = self._scheduler.delayed_since_ms
        if delayed_ms is None:
            return None
        delay_ms = PROBE_INTERVAL_MS if self._is_collecting() else IDLE_DELAY_MS
        due_ms = max(delayed_ms + delay_ms, self._last_round_ms + PROBE_INTERVAL_MS)
        if self._read_waits_since_ms is None:
            return due_ms
        return min(due_ms, max(delayed_ms + READ_DELAY_MS, self._read_waits_since_ms))

    def _run_round(self, now_ms: int) -> None:
        is_needed = self._read_waits_since_ms is not None or self._is_collecting()
        self._last_round_ms, self._read_waits_since_ms = now_ms, None
        self._round_count += 1
        if self._is_collecting() and self._scheduler.current is None:
            ahead = self.find_peers_ahead(now_ms)
            for peer in self._table.live():
                if peer.address in ahead:
                    self._scheduler.request_at(peer.address, now_ms)
        for peer in self._choose_peers():
            if self._is_limited(peer.address) and not is_needed:
                continue  # the repair that delays the exchanges already uses the link's whole bandwidth limit
            if peer.address not in self._probes:
                poll = self._polls.open(now_ms, self._handle_report)
                self._probes[peer.address] = _ClockProbe(poll)
            probe = self._probes[peer.address]
            if not probe.is_answered:  # a repeated request keeps its time, since either may get the response
                self._polls.ask(probe.poll, peer.member, now_ms)

    def _choose_peers(self) -> list[TrackedMember]:
        """Choose one peer of this zone, for a quick proof, and one of any zone, each in rotation."""
        table, turn = self._table, self._round_count
        live = table.watched()
        healthy = [peer for peer in live if not causes(peer.member.health_problems, Reaction.MOVES_FOLLOWERS)]
        peers = healthy or live
        if not peers:
            return []
        near = [peer for peer in peers if not table.is_in_other_zone(peer)] or peers
        chosen = near[turn % len(near)], peers[(turn + 1) % len(peers)]
        return list({peer.address: peer for peer in chosen}.values())


def _can_store(peer: TrackedMember) -> bool:
    return not causes(peer.member.health_problems, Reaction.CANNOT_STORE)
