"""Decides when a node has caught up with the writes that it missed during a restart or a pause.

The node asks its peers for their node clocks (``repair/clock_polls.py``). The
first clock from a *ready* peer, which is neither sick nor catching up itself, becomes the *target*. The node
has caught up once it has committed every write in the target. Later writes do not count, so a steady load
cannot prolong the wait.

The result steers clients, and makes watches hold back expiries (``watches/expiry_hold.py``). It is not
gossiped, and the node serves all requests meanwhile. Some node must always end up ready, so the node also
stops waiting in three cases:

* No ready peer responds within ``CONTACT_MS``. That time starts again if the target's source fails.
* Every member has responded, and none has a write that this node lacks. After a restart of the whole cluster,
  the nodes with the newest data thus become ready at once, and are then the ready peers of the others.
  A member that is down or has left is skipped once a responder regards it as absent too. This node's own view
  is not enough, because the member may have returned during the pause.
* ``catch_up_ms_max`` has passed. The catch-up is then *overdue*, and remains a warning until the node has the
  target, or its source fails.

The same poll tells a step of the wall clock from a paused virtual machine (``ClockStep``). The step was a
pause if a peer has suspected this node or regards it as down, if no live peer responds within ``SILENCE_MS``,
or if the node still lacks the writes of its own zone after ``CONTACT_MS``.
"""

from dataclasses import dataclass, field

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.health import ClockStep, HealthProblem, Reaction, causes
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.membership.swim.member_rows import TrackedMember
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.repair.clock_polls import ClockPoll, ClockPolls, ClockReport
from kvgossip.replica.repair.scheduler import ExchangeScheduler
from kvgossip.replica.watches.registry import WatchRegistry

CONTACT_MS = 4_000
"""How long the node waits for a ready peer. A TLS connection over a link of 500 ms takes most of that."""
SILENCE_MS = 2_000
"""How long the peers may take to respond after a clock step, which leaves the connections to them open."""
RETRY_MS = 200
PEERS_PER_ROUND = 4
EXCHANGE_AFTER_MS = 500
"""The interval in which anti-entropy is requested, if gossip has not delivered the target's writes."""


@dataclass(slots=True)
class _Wait:
    cause: HealthProblem
    poll: ClockPoll
    contact_deadline_ms: int
    next_round_ms: int
    refuted_count: int
    """How many suspicions this node had refuted when the wait began."""
    source: ReplicaId | None = None
    """The ready peer whose clock is the ``target``."""
    target: NodeClock = field(default_factory=NodeClock)
    clocks: dict[ReplicaId, NodeClock] = field(default_factory=dict)
    """The first clock of each peer that was not ready."""
    absent: set[ReplicaId] = field(default_factory=set)
    """The members that a responder regards as down or departed."""


class CatchUp(Component):
    def __init__(
        self,
        table: MemberTable,
        polls: ClockPolls,
        *,
        scheduler: ExchangeScheduler,
        effects: EffectQueue,
        wait_ms_max: int,
        watches: WatchRegistry,
    ) -> None:
        self._watches = watches
        self._table = table
        self._polls = polls
        self._scheduler = scheduler
        self._effects = effects
        self._wait_ms_max = wait_ms_max
        self._wait: _Wait | None = None
        self._overdue: _Wait | None = None
        self.clock_step: ClockStep | None = None
        """None unless the latest cause was a clock step. The value outlasts the wait."""

    @property
    def cause(self) -> HealthProblem | None:
        """Why the node is catching up, or None if it is not."""
        return None if self._wait is None else self._wait.cause

    @property
    def overdue_cause(self) -> HealthProblem | None:
        """The cause of a wait that has timed out, as long as its writes are missing and can still arrive."""
        wait = self._overdue
        if wait is None or wait.source is None or self._polls.covers(wait.target):
            return None
        source = self._table.peers.get(wait.source)
        return wait.cause if source is not None and source.is_live else None

    @property
    def started_ms(self) -> int | None:
        return None if self._wait is None else self._wait.poll.started_ms

    @property
    def may_be_needless(self) -> bool:
        """True if the only cause is a clock step, and nothing shows that the node was paused."""
        return self.clock_step in (ClockStep.UNANSWERED, ClockStep.HARMLESS)

    def begin(self, cause: HealthProblem, now_ms: int, *, is_clock_step: bool = False) -> None:
        """Start to catch up, or start again. Members that have left count, because they may have returned."""
        self.clock_step = self._classify_new_step() if is_clock_step else None
        if self._wait_ms_max and next(self._table.known(), None) is not None:
            if self._wait is not None:
                self._polls.close(self._wait.poll)
            poll = self._polls.open(now_ms, self._handle_report, lists_absent=True)
            self._wait = _Wait(cause, poll, now_ms + CONTACT_MS, now_ms, self._table.refuted_count)

    def _classify_new_step(self) -> ClockStep:
        if self._wait is not None and not self.may_be_needless:
            return ClockStep.PAUSE  # the earlier cause still applies
        can_ask = self._table.has_live
        return ClockStep.UNANSWERED if can_ask and self._wait_ms_max else ClockStep.HARMLESS

    def _classify_step(self, wait: _Wait, source: TrackedMember | None, now_ms: int) -> ClockStep:
        table, reports, waited_ms = self._table, wait.poll.reports.values(), now_ms - wait.poll.started_ms
        was_missed = table.refuted_count > wait.refuted_count or any(
            table.local_member.replica in report.absent for report in reports
        )
        is_behind = waited_ms >= CONTACT_MS and source is not None and not table.is_in_other_zone(source)
        if was_missed or is_behind:
            return ClockStep.PAUSE
        if reports or self.clock_step is ClockStep.HARMLESS:
            return ClockStep.HARMLESS
        return ClockStep.UNANSWERED if waited_ms < min(SILENCE_MS, self._wait_ms_max) else ClockStep.PAUSE

    def _handle_report(self, report: ClockReport, now_ms: int) -> None:
        wait, peer, clock = self._wait, self._table.peers.get(report.replica), report.clock
        if wait is None or peer is None or clock is None:
            return
        wait.absent.update(replica for replica in report.absent if replica in self._table.peers)
        if report.is_catching_up or not _is_healthy_source(peer):
            wait.clocks.setdefault(peer.member.replica, clock)
            if wait.source == peer.member.replica:
                self._drop_source(wait, now_ms)
        elif wait.source is None:
            wait.source, wait.target = peer.member.replica, clock
            wait.next_round_ms = now_ms + EXCHANGE_AFTER_MS

    def has_work(self) -> bool:
        return self._wait is not None

    def react(self, now: Now) -> None:
        if self._wait is not None:
            self._advance(self._wait, now.monotonic_ms)
        self._watches.handle_catch_up(self.started_ms, now)

    def _advance(self, wait: _Wait, now_ms: int) -> None:
        source = None if wait.source is None else self._table.peers.get(wait.source)
        if wait.source is not None and (source is None or not _is_healthy_source(source)):
            self._drop_source(wait, now_ms)
            source = None
        if self.may_be_needless:
            self.clock_step = self._classify_step(wait, source, now_ms)
        if self._has_caught_up(wait):
            self._overdue = None
            self._end(wait, now_ms)
        elif now_ms >= wait.poll.started_ms + self._wait_ms_max:
            self._overdue = wait
            self._end(wait, now_ms, "it has not caught up within catch_up_ms_max")
        elif source is None and now_ms >= wait.contact_deadline_ms:
            self._end(wait, now_ms, "it has found no ready peer to catch up with")
        elif source is None:
            self._request_clocks(wait, now_ms)
        elif now_ms >= wait.next_round_ms:
            wait.next_round_ms = now_ms + EXCHANGE_AFTER_MS
            if self._scheduler.current is None:
                self._scheduler.request_at(source.address, now_ms)

    def next_deadline_ms(self) -> int | None:
        wait = self._wait
        if wait is None:
            return None
        due_ms = min(wait.next_round_ms, wait.poll.started_ms + self._wait_ms_max)
        return min(due_ms, wait.contact_deadline_ms) if wait.source is None else due_ms

    def check_invariants(self) -> None:
        wait = self._wait
        assert wait is None or wait.source is not None or not wait.target.ranges, "a target has no source"
        assert wait is not None or self.clock_step is not ClockStep.UNANSWERED, "no poll is open"

    def _has_caught_up(self, wait: _Wait) -> bool:
        if wait.source is not None:
            return self._polls.covers(wait.target)
        has_heard_all = all(
            peer.member.replica in wait.clocks
            or (peer.member.replica in wait.absent and not peer.claim.is_present)
            for peer in self._table.known()
        )
        return has_heard_all and all(map(self._polls.covers, wait.clocks.values()))

    def _request_clocks(self, wait: _Wait, now_ms: int) -> None:
        """Ask each peer as soon as it is live, and again every ``RETRY_MS``, a few at a time.

        The node's own zone comes first, so that catching up adds no traffic between zones.
        """
        if now_ms >= wait.next_round_ms:
            wait.next_round_ms = now_ms + RETRY_MS
        table, asked_ms, recent_ms = self._table, wait.poll.asked_ms, now_ms - RETRY_MS
        free_count = PEERS_PER_ROUND - sum(at_ms > recent_ms for at_ms in asked_ms.values())
        due = [peer for peer in table.live() if asked_ms.get(peer.member.replica, recent_ms) <= recent_ms]
        due.sort(key=lambda peer: (asked_ms.get(peer.member.replica, -1), table.is_in_other_zone(peer)))
        for peer in due[: max(free_count, 0)]:
            self._polls.ask(wait.poll, peer.member, now_ms)

    def _drop_source(self, wait: _Wait, now_ms: int) -> None:
        wait.source, wait.target = None, NodeClock()
        wait.contact_deadline_ms, wait.next_round_ms = now_ms + CONTACT_MS, now_ms

    def _end(self, wait: _Wait, now_ms: int, failure: str = "") -> None:
        self._wait = None
        if self.clock_step is ClockStep.UNANSWERED:  # all members were forgotten meanwhile
            self.clock_step = ClockStep.HARMLESS
        self._polls.close(wait.poll)
        duration_ms = now_ms - wait.poll.started_ms
        if failure:
            reason = f"this node reports itself as ready, although {failure}"
            self._effects.log("catch-up-abandoned", duration_ms=duration_ms, reason=reason)
        else:
            self._effects.log("catch-up-ended", duration_ms=duration_ms)


def _is_healthy_source(peer: TrackedMember) -> bool:
    return peer.is_live and not causes(peer.member.health_problems, Reaction.MOVES_FOLLOWERS)
