"""Replays the local writes that a returning peer has missed, much like hinted handoff.

The *backlog* is the latest version of each key that the peer has missed. One push is sent first. Once that is
acknowledged, the rest follows with as many pushes in flight as a congestion window allows.

When a node returns, every peer replays its own writes to it. Even small backlogs add up in a cluster with
many writers, so three measures keep gossip and anti-entropy from sending them again:

* Its pushes carry a *marker*, which tells the receiver not to gossip them.
* A *wait hint* in the marker announces another push within ``wait_ms``, so that the receiver postpones
  anti-entropy (``IncomingReplays``).
* The sender postpones anti-entropy too.

A peer is often marked live before it is connected, so lost pushes are resent when a frame arrives from it.
After ``TRIES_MAX`` consecutive attempts without an acknowledgment, the rest is left to anti-entropy.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from kvgossip.config import BACKLOG_SINCE, Tuning
from kvgossip.model.ids import Address
from kvgossip.protocol.flow_control.allowance import Allowance
from kvgossip.protocol.flow_control.congestion_window import CongestionWindow
from kvgossip.protocol.flow_control.repair_batch import replay_message_limits, replay_pushes_max
from kvgossip.protocol.flow_control.retransmission import SLOW_BYTES_PER_MS, STALL_MS_MAX, PushTimer
from kvgossip.protocol.gossip.pushes import BACKLOG_BYTES_MAX, WINDOW_BYTES_MAX, bytes_of
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import REPLAY_MARKER, DeliveryConfirmation, InlineEntry, RumorAnswer, RumorPush
from kvgossip.wire.push_kinds import NO_ACK_SEQUENCE

SMALL_BACKLOG_BYTES_MAX = 256 << 10
"""Under a bandwidth limit, a backlog of more bytes is not replayed, however few entries it has."""
TRIES_MAX = 3
CONNECT_GRACE_MS = 1_500
"""How long anti-entropy waits for the first acknowledgment. Reconnects happen about once a second."""
REPLAY_GRACE_MS = 200
"""How long anti-entropy waits after the last push was acknowledged."""


class _Push(NamedTuple):
    entries: Sequence[InlineEntry]
    size: int
    sent_ms: int
    bytes_ahead: int
    """The size of the pushes that were in flight when it was sent."""


class LogReplay:
    def __init__(
        self,
        to: Address,
        tuning: Tuning,
        outbox: Outbox,
        sequences: Iterator[int],
        *,
        features: int,
    ) -> None:
        """``features`` is the peer's feature level. Release 0.3.0 would gossip a push with a hint."""
        self._peer = to
        self._tuning = tuning
        self._outbox = outbox
        self._sequences = sequences
        self._window = CongestionWindow(WINDOW_BYTES_MAX)
        self._allowance = Allowance()
        self._supports_wait_hint = features >= BACKLOG_SINCE
        self._timer = PushTimer(to, tuning.rumor_timeout_ms, outbox.backlog)
        self._unsent: deque[InlineEntry] = deque()
        self._pushes: dict[int, _Push] = {}
        """The unacknowledged pushes, by sequence number."""
        self._last_probe = 0
        self._message_limits = replay_message_limits(tuning)
        self._initial_count = 0
        """The number of entries with which the current replay began."""
        self._small_backlog_max = tuning.hot_after_exchange_max
        """A backlog of more entries is large. Anti-entropy uses this setting for the same decision."""
        self._is_doubtful = False
        """True until the first acknowledgment from a peer that sent none after its previous return.

        Anti-entropy keeps running meanwhile. In an asymmetric partition, a peer may seem to return again and
        again without ever acknowledging a push, which would keep postponing its repair.
        """
        self._tries_left = 0
        self._awaits_first_ack = False
        """True if the latest replay, running or abandoned, has had no acknowledgment yet."""
        self.busy_until_ms = 0
        """Anti-entropy is postponed until this time."""
        self.sent_count = 0

    def __len__(self) -> int:
        return len(self._unsent) + sum(len(push.entries) for push in self._pushes.values())

    @property
    def deadline_ms(self) -> int | None:
        return self._timer.deadline_ms if self._pushes else None

    def begin(self, missed: Sequence[InlineEntry], now_ms: int, *, is_limited: bool = False) -> None:
        """Start replaying the entries that a returning peer has not acknowledged.

        Under a bandwidth limit (``is_limited``), a large backlog is left to anti-entropy, which transfers
        from one peer at a time. Replay would have all peers send their writes at once.
        """
        # A peer can return again while an unanswered replay is still being retried. Granting new attempts
        # each time would retransmit endlessly on a slow link.
        is_retrying = self._awaits_first_ack and len(self) > 0
        if not is_retrying:
            self._tries_left = TRIES_MAX

        backlog = self._take_backlog_with(missed)
        is_large = len(backlog) > self._small_backlog_max or bytes_of(backlog) > SMALL_BACKLOG_BYTES_MAX
        if not backlog or self._exceeds_log_limits(backlog) or (is_large and is_limited):
            return  # anti-entropy repairs whatever is missing

        self._is_doubtful = self._awaits_first_ack  # the peer ignored the previous replay
        if not self._is_doubtful:
            self.busy_until_ms = now_ms + CONNECT_GRACE_MS
        self._initial_count = len(backlog)
        self._unsent = deque(backlog)
        self._awaits_first_ack = True
        self._send(now_ms)

    def handle_peer_activity(self, now_ms: int) -> None:
        """Resend lost pushes, because a frame from the peer shows that it is connected."""
        if self._unsent:
            self._send(now_ms)

    def handle_ack(self, ack: RumorAnswer, now_ms: int) -> bool:
        """Process an acknowledgment. Return False if it matches no outstanding push."""
        push = self._pushes.pop(ack.sequence, None)
        if push is None:
            self._resend_if_overtaken_by_probe(ack, now_ms)
            return False
        in_flight = self._bytes_in_flight() + push.size
        delay_ms = now_ms - push.sent_ms
        self._window.handle_response(push.size, delay_ms=delay_ms, in_flight=in_flight, now_ms=now_ms)
        self._allowance.record_delivery(push.bytes_ahead + push.size, delay_ms=delay_ms, now_ms=now_ms)
        self._awaits_first_ack = self._is_doubtful = False
        self._tries_left = TRIES_MAX
        self.busy_until_ms = now_ms + REPLAY_GRACE_MS
        self._timer.restart(now_ms)
        self._send(now_ms)
        return True

    def handle_lost(self) -> None:
        """Requeue the unacknowledged pushes, or abandon the replay after the last attempt."""
        if self._pushes:
            self._requeue_unacked()
            self._tries_left -= 1
            if not self._tries_left:
                self._unsent.clear()

    def handle_timer(self, now_ms: int) -> None:
        if not self._pushes or now_ms < self._timer.deadline_ms:
            return
        may_still_be_queued = self._timer.extend(now_ms)
        if not may_still_be_queued:
            self.handle_lost()
            return
        self._last_probe = next(self._sequences)
        self._outbox.send(self._peer, RumorPush(self._last_probe, entries=(), offers=()))
        self._postpone_anti_entropy()

    def check_invariants(self) -> None:
        assert len(self._pushes) <= self._pushes_max(is_high_latency=True)
        assert len(self) <= self._tuning.rumors_hot_max

    # -- the backlog

    def _take_backlog_with(self, missed: Sequence[InlineEntry]) -> list[InlineEntry]:
        """Combine what is left of an earlier replay with ``missed``, keeping each key's latest version."""
        self._requeue_unacked()
        latest_by_key = {entry.key: entry for entry in chain(self._unsent, missed)}
        self._unsent.clear()
        return list(latest_by_key.values())

    def _exceeds_log_limits(self, backlog: Sequence[InlineEntry]) -> bool:
        """True if the backlog is larger than the log can be. ``rumors_hot_max`` also limits its entries."""
        return len(backlog) > self._tuning.rumors_hot_max or bytes_of(backlog) > BACKLOG_BYTES_MAX

    # -- sending

    def _resend_if_overtaken_by_probe(self, ack: RumorAnswer, now_ms: int) -> None:
        is_from_this_process = ack.sequence <= self._last_probe
        if is_from_this_process and any(sequence < ack.sequence for sequence in self._pushes):
            self.handle_lost()
            self._send(now_ms)

    def _send(self, now_ms: int) -> None:
        if not self._pushes:
            self._timer.restart(now_ms)
        while self._unsent and self._has_capacity():
            push = self._next_push(now_ms)
            if self._uses_wait_hints and self._awaits_first_ack:
                # On a slow link, this small message arrives long before the first push.
                hint = self._marker_with_wait_hint(push.size)
                self._outbox.send(
                    self._peer, RumorPush(NO_ACK_SEQUENCE, entries=(), offers=(), confirmation=hint)
                )
            sequence = next(self._sequences)
            self._pushes[sequence] = push
            self.sent_count += len(push.entries)
            marker = self._marker(push.size, is_last=not self._unsent)
            self._outbox.send(
                self._peer, RumorPush(sequence, tuple(push.entries), offers=(), confirmation=marker)
            )
        self._postpone_anti_entropy()

    def _has_capacity(self) -> bool:
        if self._awaits_first_ack:  # the peer may not be connected yet, so risk only one push
            return not self._pushes
        pushes_max = self._pushes_max(is_high_latency=self._window.is_high_latency)
        return len(self._pushes) < pushes_max and self._bytes_in_flight() < self._window.size

    def _pushes_max(self, *, is_high_latency: bool) -> int:
        return replay_pushes_max(self._message_limits, self._initial_count, is_high_latency=is_high_latency)

    def _next_push(self, now_ms: int) -> _Push:
        """Build a push of about half the window, but within the allowance, as new writes wait for it."""
        bytes_max = min(self._tuning.batch_bytes_max, self._window.size // 2, self._allowance.size(now_ms))
        entries: list[InlineEntry] = []
        size = 0
        while self._unsent and len(entries) < self._message_limits.rows_max and size < bytes_max:
            entry = self._unsent.popleft()
            entries.append(entry)
            size += len(entry.key) + len(entry.data)
        return _Push(entries, size, now_ms, self._bytes_in_flight())

    def _bytes_in_flight(self) -> int:
        return sum(push.size for push in self._pushes.values())

    def _postpone_anti_entropy(self) -> None:
        # A peer that loses the first push may never get one, so retries do not extend the wait.
        is_retrying = self._awaits_first_ack and self._tries_left < TRIES_MAX
        if self._pushes and not self._is_doubtful and not is_retrying:
            self.busy_until_ms = max(self.busy_until_ms, self._timer.deadline_ms + REPLAY_GRACE_MS)

    def _requeue_unacked(self) -> None:
        for push in reversed(self._pushes.values()):
            self._unsent.extendleft(reversed(push.entries))
        self._pushes.clear()

    # -- markers

    @property
    def _uses_wait_hints(self) -> bool:
        return self._supports_wait_hint and not self._is_doubtful

    def _marker(self, size: int, *, is_last: bool) -> DeliveryConfirmation:
        """Return a push's marker. The last push has no wait hint, so that anti-entropy can follow it."""
        if self._uses_wait_hints and not is_last:
            return self._marker_with_wait_hint(size)
        return REPLAY_MARKER

    def _marker_with_wait_hint(self, size: int) -> DeliveryConfirmation:
        """Announce another push within the gossip timeout plus the transit time of ``size`` bytes."""
        # Assume a slow link, or use the delay that the congestion window has measured if that is longer.
        transit_ms = max(size // SLOW_BYTES_PER_MS, self._window.delay_ms)
        return REPLAY_MARKER._replace(wait_ms=self._tuning.rumor_timeout_ms + transit_ms)


# -- the receiving side


def is_replay_marker(confirmation: DeliveryConfirmation) -> bool:
    """The wire format has no flag for a replay, so it uses ``REPLAY_MARKER``, of which ``wait_ms`` varies."""
    return confirmation[:3] == REPLAY_MARKER[:3]


class IncomingReplays:
    """Tracks whether peers are replaying to this node, so that anti-entropy does not fetch the same writes.

    A replay counts as running while another push is announced, and for ``REPLAY_GRACE_MS`` after the last.
    """

    def __init__(self) -> None:
        self._replay_until_ms = 0
        """When the grace period after the last merged push ends, for replays that announce no next push."""
        self._expected_replays_ms: dict[Address, int] = {}
        """The peers that have announced more replay pushes, each with the time until which to expect them."""

    def is_running(self, now_ms: int) -> bool:
        return now_ms < max([self._replay_until_ms, *self._expected_replays_ms.values()])

    def record_merged(self, now_ms: int) -> None:
        """Record that a replay push has brought new updates."""
        self._replay_until_ms = now_ms + REPLAY_GRACE_MS

    def expect_next_push(self, sender: Address, wait_ms: int, now_ms: int) -> None:
        """Record that ``sender`` will send another replay push within ``wait_ms``, or none if that is 0.

        The wait is capped at ``STALL_MS_MAX``, the longest that a sender waits for an ack on a busy link, so
        that one announcement cannot hold up anti-entropy indefinitely.
        """
        self._expected_replays_ms = {
            peer: until_ms for peer, until_ms in self._expected_replays_ms.items() if until_ms > now_ms
        }
        if wait_ms:
            self._expected_replays_ms[sender] = now_ms + min(wait_ms, STALL_MS_MAX)
        elif sender in self._expected_replays_ms:
            self._expected_replays_ms[sender] = now_ms + REPLAY_GRACE_MS

    def handle_disconnected(self, peer: Address) -> None:
        self._expected_replays_ms.pop(peer, None)
