"""Asks peers for their node clocks, tells whether this node has their writes, and syncs if it does not.

A *poll* is one numbered question to any number of peers. A response repeats the number, so it shows a state
from after the poll began, however often the request was repeated. The five users differ only in whom they ask
and what they wait for::

    bootstrap/catch_up.py         this node has the writes of one ready peer
    freshness.py                  the same, as proof for ``max-staleness``
    read_quorum.py                this node has the writes of enough peers
    graceful_leave.py             the peers have the writes of this node
    convergence_check.py          all members have each other's writes

A node clock can omit stored writes (``writes/clock_omissions.py``), so a responder says whether it
*vouches* for its clock. It also names its GC horizon, because deletes that it has learned of through a
horizon may be in neither its clock nor its rows. Without both, the only proof of having a peer's writes is a
complete anti-entropy exchange that began after the poll.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.model.gc.horizon import NO_HORIZON
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import Member
from kvgossip.replica.component import Component
from kvgossip.replica.gc.agreement import CLOCK_BYTES_MAX
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.peer_registry import PeerRegistry
from kvgossip.replica.repair.anti_entropy import AntiEntropy
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.wire.messages import MEMBER_ITEMS_MAX, HandoverAsk, HandoverTold

LEAVING = 0
"""The number of a leaving node's poll."""
_NUMBER_MAX = (1 << 32) - 1
_OPEN_POLLS_MAX = 10_000


class ClockReport(NamedTuple):
    """One peer's response."""

    address: Address
    replica: ReplicaId
    generation: Generation
    stays: bool
    is_catching_up: bool
    clock: NodeClock | None
    """None if the peer is leaving, or if its clock does not fit in a frame."""
    is_vouched: bool
    gc_horizon_id: int
    absent: tuple[ReplicaId, ...]
    """The members that the peer regards as down or departed, if the poll asks for them."""


type OnReport = Callable[[ClockReport, int], None]
"""Receives every response to a poll, and the time."""


@dataclass(slots=True)
class ClockPoll:
    number: int
    started_ms: int
    on_report: OnReport | None
    lists_absent: bool
    asked_ms: dict[ReplicaId, int] = field(default_factory=dict)
    """When each peer was last asked."""
    reports: dict[ReplicaId, ClockReport] = field(default_factory=dict)
    """The first response of each peer. Later ones would let a steady load of writes prolong the wait."""
    targets: dict[ReplicaId, tuple[NodeClock, int]] = field(default_factory=dict)
    """The clock and the GC horizon ID that this node must reach to have each peer's writes."""


class ClockPolls(Component):
    """Both sides of the protocol. Every poll that is opened must be closed."""

    def __init__(
        self,
        peers: PeerRegistry,
        group_commit: GroupCommit,
        horizon_state: GcHorizonState,
        *,
        exchanges: AntiEntropy,
        outbox: Outbox,
        first_number: int,
    ) -> None:
        """``first_number`` is random, so that a response to an earlier run of the process matches no poll."""
        self._table = peers.membership.table
        self._address_book = peers.address_book
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._exchanges = exchanges
        self._outbox = outbox
        self._last_number = first_number
        self._polls: dict[int, ClockPoll] = {}
        self.is_staying = True
        """False once this node has begun to leave, even after the handover has finished."""

    # -- asking

    def open(
        self,
        now_ms: int,
        on_report: OnReport | None = None,
        *,
        lists_absent: bool = False,
    ) -> ClockPoll:
        self._last_number = self._last_number % _NUMBER_MAX + 1
        poll = ClockPoll(self._last_number, now_ms, on_report, lists_absent)
        self._polls[poll.number] = poll
        return poll

    def open_for_leave(self, now_ms: int, on_report: OnReport) -> ClockPoll:
        """Begin the poll of the handover, which also tells the peers that this node is leaving."""
        self.is_staying = False
        poll = ClockPoll(LEAVING, now_ms, on_report, lists_absent=False)
        self._polls[LEAVING] = poll
        return poll

    def close(self, poll: ClockPoll) -> None:
        self._polls.pop(poll.number, None)

    def ask(self, poll: ClockPoll, member: Member, now_ms: int) -> None:
        poll.asked_ms[member.replica] = now_ms
        self._outbox.send(member.peer, HandoverAsk(poll.number, poll.lists_absent))

    def handle_response(self, sender: Address, response: HandoverTold, now_ms: int) -> None:
        """Raises ``EncodingError``."""
        poll = self._polls.get(response.number)
        replica = self._address_book.replica_at(sender)
        if poll is None or replica is None:
            return
        report = ClockReport(
            sender,
            replica,
            response.generation,
            response.stays,
            response.is_catching_up,
            decode_clock(response.clock) if response.clock else None,
            response.is_vouched,
            response.gc_horizon_id,
            response.absent,
        )
        poll.reports.setdefault(replica, report)
        if report.is_vouched and report.clock is not None:
            poll.targets.setdefault(replica, (report.clock, report.gc_horizon_id))
        if poll.on_report is not None:
            poll.on_report(report, now_ms)

    # -- waiting and syncing

    def has_writes_of(self, poll: ClockPoll, replica: ReplicaId) -> bool:
        """Return True if this node has committed every write that the peer had stored when the poll began."""
        target = poll.targets.get(replica)
        if target is None:
            return False
        clock, gc_horizon_id = target
        return self.has_reached_horizon(gc_horizon_id) and self.covers(clock)

    def has_reached_horizon(self, gc_horizon_id: int) -> bool:
        return gc_horizon_id <= self._horizon_state.effective_id

    def covers(self, clock: NodeClock) -> bool:
        return self._group_commit.committed_clock.includes(clock)

    def request_sync(self, poll: ClockPoll, peer: Address, now_ms: int) -> None:
        """Run an exchange with ``peer`` next, even if that bypasses the gateways between zones."""
        if self._exchanges.scheduler.exchange_with(peer) is None:
            self._exchanges.zone_router.approve_next(peer)
            # An exchange that starts in the same millisecond as the poll cannot be told from an earlier one.
            self._exchanges.scheduler.request_at(peer, max(now_ms, poll.started_ms + 1))

    def handle_received_all(self, peer: Address, started_ms: int) -> None:
        """Record that an exchange, opened here at ``started_ms``, has delivered all of a peer's rows."""
        replica = self._address_book.replica_at(peer)
        for poll in self._polls.values():
            if replica is not None and poll.started_ms < started_ms:
                # The removal of stale rows may still be uncommitted, like the clock that followed it.
                poll.targets[replica] = (self._group_commit.clock, NO_HORIZON)

    # -- responding

    def handle_request(self, sender: Address, request: HandoverAsk, *, is_catching_up: bool) -> None:
        """Tell a peer whether this node is staying and, if so, which writes it has committed."""
        is_sender_leaving = request.number == LEAVING
        if is_sender_leaving:
            # Exchanges between zones are normally delayed to save traffic, but the sender has only seconds.
            self._exchanges.zone_router.handle_leaving(sender)
        clock = encode_clock(self._group_commit.committed_clock) if self.is_staying else b""
        horizons = self._horizon_state
        known = self._table.known() if request.lists_absent else ()
        absent = tuple(peer.member.replica for peer in known if not peer.claim.is_present)
        response = HandoverTold(
            self._table.local_member.generation,
            self.is_staying,
            clock if len(clock) <= CLOCK_BYTES_MAX else b"",
            request.number,
            is_catching_up=is_catching_up and not is_sender_leaving,
            is_vouched=self._group_commit.is_clock_complete,
            gc_horizon_id=(horizons.latest if horizons.is_dropping_stale_rows else horizons.effective).id,
            absent=absent[:MEMBER_ITEMS_MAX],
        )
        self._outbox.send(sender, response)

    def check_invariants(self) -> None:
        assert len(self._polls) <= _OPEN_POLLS_MAX, "polls are not being closed"
