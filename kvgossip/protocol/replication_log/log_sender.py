"""Sends the entries of the replication log, and retransmits lost ones, much as TCP does.

``WriteBuffer`` stores the entries, and each peer has a ``LogCursor`` with three positions in it::

    ... skipped ... | acknowledged | in flight | unsent ...
                  start          acked        sent

The sequence number of a push is the position after its last entry. If a push is lost, the cursor is
*rewound*, and everything from ``acked`` on is sent again (go-back-N). Those entries are the peer's *backlog*,
and the peer keeps up while they are within its allowance.

All peers share one send timer. When it fires, a *round* sends every peer the entries that are waiting for it.
Three delays let writes share a push:

* A round starts at once after a write, but 2 ms later on a busy node (``Coalescer``).
* If writes are frequent and peers respond slowly, ``WritePacer`` pauses between rounds.
* While a push is in flight, entries that do not fill another one wait until ``PARTIAL_BATCH_DELAY_MS`` after
  it was sent, much as in Nagle's algorithm.

Every push carries the latest confirmation, with a fingerprint of the live members. It covers the positions
that every peer has acknowledged, and that every relay has also reported (``relay_reports.py``). If no push
follows soon, an empty one is sent. ``deferred_rumors.py`` is the receiving side.
"""

from collections import deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.protocol.flow_control.allowance import Allowance
from kvgossip.protocol.flow_control.congestion_window import CongestionWindow
from kvgossip.protocol.flow_control.repair_batch import HIGH_LATENCY_BATCHES_MAX
from kvgossip.protocol.flow_control.retransmission import PushTimer
from kvgossip.protocol.gossip.pushes import (
    BURST_MS_MAX,
    BUSY_DELAY_MS,
    PARTIAL_BATCH_DELAY_MS,
    PROBE_INTERVAL_MS,
    PROBES_MAX,
    PUSHES_MAX,
    TIMEOUTS_MAX,
    WAIT_ROUND_TRIPS,
    WINDOW_BYTES_MAX,
    bytes_of,
    encode_superseded,
)
from kvgossip.protocol.gossip.write_buffer import WriteBuffer, WritePacer
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.replication_log.log_replay import LogReplay
from kvgossip.wire.messages import (
    NOT_ALL_REACHABLE,
    DeliveryConfirmation,
    InlineEntry,
    RelayReport,
    RumorAnswer,
    RumorPush,
)
from kvgossip.wire.push_kinds import NO_ACK_SEQUENCE

CONFIRM_DELAY_DIVISOR = 5
"""A confirmation waits ``rumor_interval_ms`` divided by this for a push to piggyback on."""


class LogSender:
    def __init__(self, tuning: Tuning, outbox: Outbox, buffer: WriteBuffer, pacer: WritePacer) -> None:
        self._tuning = tuning
        self._outbox = outbox
        self._buffer = buffer
        self._pacer = pacer
        self._cursors: Collection[LogCursor] = ()
        self._members_fingerprint = NOT_ALL_REACHABLE
        self._is_confirming = False
        self.acked_by_all = buffer.end
        """All live peers have acknowledged the log up to this position."""
        self._delivered_to = buffer.end
        """The relays among them have also reported it up to this position."""
        self.confirm_at_ms: int | None = None
        """When to send the latest confirmation to the peers that no push has carried it to."""
        self.send_at_ms: int | None = None
        """When the next round is due, or None if none is scheduled."""
        self.flush_to = buffer.end
        """The entries before this position do not wait for a push that is in flight."""
        self.sent_count = 0
        """The number of entries sent, summed over all peers and including retransmissions."""
        self.probe_at_ms: int | None = None
        self._probes_left = 0

    def set_peers(
        self, cursors: "Collection[LogCursor]", members_fingerprint: int, *, is_confirming: bool
    ) -> None:
        if members_fingerprint != self._members_fingerprint:
            # The relays have reported on other groups, or have not reached a new member.
            for cursor in cursors:
                cursor.relayed_from = cursor.relayed_to = self._buffer.end
        self._cursors = cursors
        self._members_fingerprint = members_fingerprint
        self._is_confirming = is_confirming

    def schedule_send(self, at_ms: int) -> None:
        if self.send_at_ms is None or at_ms < self.send_at_ms:
            self.send_at_ms = at_ms

    def schedule_round(self, at_ms: int) -> None:
        """Schedule a push to every peer for ``at_ms``, or for the end of the pacer's pause."""
        self.schedule_send(max(at_ms, self._pacer.pause_ends_ms))

    def schedule_after_ack(self, now_ms: int) -> None:
        """Schedule the entries that have waited for an acknowledgment. More are likely to join them."""
        busy_delay_ms = 0 if self._pacer.is_suspended(now_ms) else BUSY_DELAY_MS
        self.schedule_round(now_ms + (self._tuning.rumor_coalesce_ms or busy_delay_ms))

    def send_due(self, now_ms: int) -> None:
        if self.send_at_ms is not None and self.send_at_ms <= now_ms:
            self.send_at_ms = None
            if self._cursors:
                self._pacer.record_round([cursor.round_trip_ms for cursor in self._cursors], now_ms)
                confirmation = self._build_confirmation()
                for cursor in self._cursors:
                    self.send(cursor, now_ms, confirmation)
                if all(cursor.confirmation_sent_up_to >= self._delivered_to for cursor in self._cursors):
                    self.confirm_at_ms = None

    def handle_timer(self, now_ms: int) -> None:
        if self.probe_at_ms is not None and self.probe_at_ms <= now_ms:
            self.probe_stalled(now_ms)
        self.send_due(now_ms)
        if self.confirm_at_ms is not None and self.confirm_at_ms <= now_ms:
            self.confirm_at_ms = None
            # The pushes of a paused round will carry the confirmation, which then needs no other message.
            is_round_paused = self.send_at_ms == self._pacer.pause_ends_ms
            if not is_round_paused:
                self._send_confirmations()

    def send(
        self, cursor: "LogCursor", now_ms: int, confirmation: DeliveryConfirmation | None = None
    ) -> None:
        """Push what the peer has room for. A round passes in ``confirmation``, which its pushes share."""
        cursor.track_burst(self._buffer.end, self._tuning, now_ms)
        while cursor.sent < self._buffer.end and cursor.has_capacity and not cursor.is_unresponsive:
            in_flight = cursor.pushes
            if in_flight and cursor.sent >= self.flush_to and not self._buffer.has_full_batch(cursor.sent):
                ready_ms = in_flight[-1].sent_ms + PARTIAL_BATCH_DELAY_MS
            else:
                ready_ms = cursor.retry_at_ms  # in the past, unless a rewind has postponed sending
            if now_ms < ready_ms:
                self.schedule_send(ready_ms)
                return
            if confirmation is None:
                confirmation = self._build_confirmation()
            self._push_next_batch(cursor, confirmation, now_ms)

    def time_out(self, cursor: "LogCursor", now_ms: int) -> None:
        """Send a probe if the pushes may still be queued on a busy link, and otherwise retransmit them."""
        self._keep_probing(cursor, now_ms)
        may_still_be_queued = cursor.timer.extend(now_ms)
        if may_still_be_queued:
            self.probe(cursor)
        else:
            self.rewind(cursor, now_ms)

    def probe(self, cursor: "LogCursor") -> None:
        if cursor.pushes:
            cursor.probed_up_to = cursor.sent  # the probe says nothing about pushes that are sent after it
        self._outbox.send(cursor.peer.address, RumorPush(cursor.sent, entries=(), offers=()))

    def rewind(self, cursor: "LogCursor", retry_at_ms: int) -> None:
        """Retransmit a small backlog once. Leave any other to a replay, which the peer's next frame starts.

        The peer would gossip retransmitted entries, and anti-entropy would not wait for them.
        """
        cursor.rewind(retry_at_ms)
        if cursor.is_unresponsive or self._has_large_backlog(cursor):
            cursor.timeouts = TIMEOUTS_MAX
            self._keep_probing(cursor, retry_at_ms)
            self.probe(cursor)
        else:
            self.schedule_send(retry_at_ms)

    def probe_stalled(self, now_ms: int) -> None:
        for cursor in self._cursors:
            if cursor.is_stalled(now_ms):
                self.probe(cursor)
        self._probes_left -= 1
        self.probe_at_ms = now_ms + PROBE_INTERVAL_MS if self._probes_left > 0 else None

    def _keep_probing(self, cursor: "LogCursor", now_ms: int) -> None:
        if self._has_large_backlog(cursor):
            self._probes_left = PROBES_MAX
            if self.probe_at_ms is None:
                self.probe_at_ms = now_ms + PROBE_INTERVAL_MS

    def _has_large_backlog(self, cursor: "LogCursor") -> bool:
        return self._buffer.end - cursor.acked > self._tuning.hot_after_exchange_max

    def _push_next_batch(self, cursor: "LogCursor", confirmation: DeliveryConfirmation, now_ms: int) -> None:
        entries, superseded = self._buffer.batch_at(cursor.sent)
        cursor.record_sent(entries, now_ms)
        self.sent_count += len(entries)
        cursor.confirmation_sent_up_to = confirmation.acked_to
        push = RumorPush(
            sequence=cursor.sent,
            entries=entries,
            offers=(),  # the log holds only inline entries
            superseded=encode_superseded(superseded),
            confirmation=confirmation,
            is_for_relay=cursor.is_relay,
        )
        self._outbox.send(cursor.peer.address, push)

    # -- confirmations

    def update_confirmation(self, now_ms: int) -> None:
        """Recompute what the peers have, and schedule a confirmation if that has advanced."""
        cursors = self._cursors
        self.acked_by_all = min([cursor.acked for cursor in cursors], default=self._buffer.end)
        delivered_to = min([self.acked_by_all, *[cursor.relayed_to for cursor in cursors if cursor.is_relay]])
        if delivered_to > self._delivered_to and self.confirm_at_ms is None and self._is_confirming:
            self.confirm_at_ms = now_ms + self._tuning.rumor_interval_ms // CONFIRM_DELAY_DIVISOR
        self._delivered_to = delivered_to

    def _build_confirmation(self) -> DeliveryConfirmation:
        """Return the range of positions that every live peer has acknowledged, and every relay has reported.

        It begins at the highest ``start``, because that peer may lack earlier entries. While pushes to some
        peer are being lost, nothing is confirmed, and ``NOT_ALL_REACHABLE`` makes the receivers gossip.
        """
        cursors = self._cursors
        if any(cursor.timeouts for cursor in cursors):
            return DeliveryConfirmation(NOT_ALL_REACHABLE, acked_from=0, acked_to=0)
        wait_ms = WAIT_ROUND_TRIPS * max(cursor.round_trip_ms for cursor in cursors)
        starts = [cursor.start for cursor in cursors]
        if relayed_starts := [cursor.relayed_from for cursor in cursors if cursor.is_relay]:
            starts += relayed_starts
            wait_ms = 2 * max(wait_ms, self._tuning.rumor_interval_ms)  # each hop may take the usual time
        return DeliveryConfirmation(self._members_fingerprint, max(starts), self._delivered_to, wait_ms)

    def _send_confirmations(self) -> None:
        if not self._cursors:
            return
        confirmation = self._build_confirmation()
        for cursor in self._cursors:
            # Send only a range that is nonempty and new to the peer.
            if confirmation.acked_to > max(confirmation.acked_from, cursor.confirmation_sent_up_to):
                cursor.confirmation_sent_up_to = confirmation.acked_to
                push = RumorPush(NO_ACK_SEQUENCE, entries=(), offers=(), confirmation=confirmation)
                self._outbox.send(cursor.peer.address, push)


# -- one peer's progress


SLOW_LINK_MS = 500
"""A link is slow if acknowledgments take this long, whatever its base latency."""


class LogPeer(NamedTuple):
    address: Address
    replica: ReplicaId
    features: int
    """The feature level of the peer's release."""
    relayed_group: int | None = None
    """The number of the group for which the peer is the relay, or None for a peer in this node's group."""


@dataclass(slots=True)
class _Push:
    """A push that is unacknowledged, or that follows an unacknowledged one."""

    sequence: int
    count: int
    size: int
    sent_ms: int
    bytes_in_flight: int
    """The size of this push and of those that were in flight ahead of it."""
    is_acked: bool = False


@dataclass(slots=True)
class LogCursor:
    """One peer's positions in the log, and its pushes in flight.

    A *burst* begins when the peer has more unacknowledged entries than fit in one push, and ends when only a
    few remain. While a burst crosses a slow link, anti-entropy waits, because it would send the same entries.
    """

    peer: LogPeer
    replay: LogReplay
    timer: PushTimer
    start: int
    """The position at which the peer joined, returned or skipped ahead. It may lack earlier entries."""
    acked: int
    """The position after the last entry that the peer has acknowledged without a gap."""
    sent: int
    is_relay: bool = False
    relayed_from: int = 0
    relayed_to: int = 0
    """A relay has reported the positions from ``relayed_from`` up to this one."""
    confirmation_sent_up_to: int = 0
    """The end of the last confirmed range that the peer was sent."""
    pushes: deque[_Push] = field(default_factory=deque)
    window: CongestionWindow = field(default_factory=lambda: CongestionWindow(WINDOW_BYTES_MAX))
    probed_up_to: int | None = None
    """The value of ``sent`` at the last probe, or None after a rewind."""
    round_trip_ms: int = 0
    """The smoothed acknowledgment delay. It rises immediately and decays gradually."""
    unacked_since_ms: int | None = None
    """When the oldest push that has had no acknowledgment was sent, even if it was given up as lost."""
    allowance: Allowance = field(default_factory=Allowance)
    timeouts: int = 0
    """How many times in a row the pushes to this peer were given up as lost."""
    burst_started_ms: int | None = None
    retry_at_ms: int = 0
    """No push is sent before this time."""

    @property
    def is_unresponsive(self) -> bool:
        return self.timeouts >= TIMEOUTS_MAX

    @property
    def bytes_in_flight(self) -> int:
        return sum(push.size for push in self.pushes)

    @property
    def has_capacity(self) -> bool:
        """True if the peer may be sent another push.

        Only a high-latency link may exceed ``PUSHES_MAX``, within its congestion window. It has the same
        limit as a replay, because each push holds up to one batch.
        """
        if len(self.pushes) < PUSHES_MAX:
            return True
        is_open = self.window.is_high_latency and len(self.pushes) < HIGH_LATENCY_BATCHES_MAX
        return is_open and self.bytes_in_flight < self.window.size

    def is_stalled(self, now_ms: int) -> bool:
        """True if pushes were lost, or the oldest has waited much longer than acknowledgments usually do."""
        if self.timeouts:
            return True
        return bool(self.pushes) and now_ms - self.pushes[0].sent_ms > SLOW_LINK_MS + 2 * self.round_trip_ms

    def delay_ms(self, now_ms: int) -> int:
        """Return how long the peer takes to acknowledge: its round trip, or the current wait if longer."""
        waited_ms = 0 if self.unacked_since_ms is None else now_ms - self.unacked_since_ms
        return max(self.round_trip_ms, waited_ms)

    def find_unacked_push(self, ack: RumorAnswer) -> _Push | None:
        for push in self.pushes:
            if push.sequence == ack.sequence and push.count == len(ack.was_new) and not push.is_acked:
                return push
        return None

    def is_loss_proven_by(self, ack: RumorAnswer) -> bool:
        """True if ``ack`` answers a probe, although earlier pushes are unacknowledged.

        A probe's sequence number is the value of ``sent`` when it left. The pushes before that position, or
        their acknowledgments, were lost.
        """
        is_for_empty_push = len(ack.was_new) == 0
        if not is_for_empty_push or self.probed_up_to is None:
            return False
        return self.acked < ack.sequence <= self.probed_up_to

    def skip_to(self, position: int) -> None:
        """Move past entries that the peer has not acknowledged."""
        self.start = self.acked = self.sent = position

    def record_sent(self, entries: Sequence[InlineEntry], now_ms: int) -> None:
        self.sent += len(entries)
        if not self.pushes:
            self.timer.restart(now_ms)
        if self.unacked_since_ms is None:
            self.unacked_since_ms = now_ms
        size = bytes_of(entries)
        self.pushes.append(_Push(self.sent, len(entries), size, now_ms, self.bytes_in_flight + size))

    def record_acked(self, push: _Push, now_ms: int) -> None:
        """Measure the round trip of ``push``, and advance ``acked`` up to the first unacknowledged push."""
        push.is_acked = True
        delay_ms = now_ms - push.sent_ms
        self.window.handle_response(
            push.size, delay_ms=delay_ms, in_flight=self.bytes_in_flight, now_ms=now_ms
        )
        self.round_trip_ms = max(delay_ms, self.round_trip_ms * 7 // 8)
        self.allowance.record_delivery(push.bytes_in_flight, delay_ms=delay_ms, now_ms=now_ms)
        pushes = self.pushes
        while pushes and pushes[0].is_acked:
            self.acked = pushes.popleft().sequence
            self.timeouts = 0
            self.timer.restart(now_ms)
        self.unacked_since_ms = pushes[0].sent_ms if pushes else None

    def record_relayed(self, report: RelayReport) -> None:
        """Extend the reported range. After a lost report, it starts anew."""
        if report.end > self.relayed_to:
            if report.start > self.relayed_to:
                self.relayed_from = report.start
            self.relayed_to = report.end

    def rewind(self, retry_at_ms: int) -> None:
        """Resend from ``acked``. ``TIMEOUTS_MAX`` rewinds in a row mark the peer as unresponsive."""
        self.pushes.clear()
        self.sent = self.acked
        self.probed_up_to = None
        self.retry_at_ms = retry_at_ms
        self.timeouts += 1

    def track_burst(self, log_end: int, tuning: Tuning, now_ms: int) -> None:
        unacked_count = log_end - self.acked
        # Bursts have no setting of their own for "a few entries", so this borrows that of anti-entropy.
        caught_up_count = tuning.hot_after_exchange_max
        if unacked_count <= caught_up_count:
            self.burst_started_ms = None
        elif self.burst_started_ms is None and unacked_count > tuning.batch_rows_max:
            self.burst_started_ms = now_ms

    def is_in_slow_burst(self, now_ms: int) -> bool:
        """True while anti-entropy should wait: a recent burst is crossing a slow link without loss."""
        if self.burst_started_ms is None or self.timeouts or not self.pushes:
            return False
        # Before the first acknowledgment, the latency is neither low nor high, and the link counts as slow.
        is_slow = not self.window.is_low_latency or self.round_trip_ms >= SLOW_LINK_MS
        is_recent = now_ms < self.burst_started_ms + BURST_MS_MAX
        return is_slow and is_recent

    def check_invariants(self) -> None:
        assert self.acked + sum(push.count for push in self.pushes) == self.sent
        assert len(self.pushes) <= HIGH_LATENCY_BATCHES_MAX
        self.replay.check_invariants()
