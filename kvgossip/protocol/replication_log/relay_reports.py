"""Tells writers when their pushes no longer depend on this node, which relays them to its group.

A relay acknowledges a push as soon as it is durable, but may die before it has passed the entries on. It
therefore sends a ``RelayReport`` once a second member of the group has acknowledged them. From then on, the
group completes the delivery by itself, because its members gossip what the relay does not confirm. Waiting
for all of them would let one slow node hold up the confirmations of the whole zone.

A report is never retransmitted. Without it, the writer confirms nothing, and its other peers gossip.

Invariant: at most ``rumors_hot_max`` reports are pending.
"""

from collections import deque
from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.replication_log.log import ReplicationLog
from kvgossip.wire.messages import RelayReport


@dataclass(slots=True)
class _Pending:
    writer: Address
    report: RelayReport
    received_ms: int
    start: int
    """The entries of the push lie between this position of the relay log and ``end``."""
    end: int | None = None
    """None while some of them may be waiting for room in the log."""


class RelayReports:
    def __init__(self, tuning: Tuning, outbox: Outbox, relay_log: ReplicationLog) -> None:
        self._tuning = tuning
        self._outbox = outbox
        self._log = relay_log
        self._unlogged: deque[_Pending] = deque()
        self._logged: deque[_Pending] = deque()

    def add(self, writer: Address, report: RelayReport, now_ms: int) -> None:
        """Register a push, before its entries are offered to the relay log."""
        if len(self._unlogged) + len(self._logged) >= self._tuning.rumors_hot_max:
            self.clear()
        self._unlogged.append(_Pending(writer, report, now_ms, self._log.end))

    def clear(self) -> None:
        """Cancel all reports, because the group has changed or an entry has bypassed the log."""
        self._unlogged.clear()
        self._logged.clear()

    def send_ready(self, *, held_since_ms: int | None) -> None:
        """Send the reports that have become true.

        ``held_since_ms`` is the arrival of the oldest entry that waits for room in the log, if any does.
        """
        unlogged, logged = self._unlogged, self._logged
        while unlogged and (held_since_ms is None or unlogged[0].received_ms < held_since_ms):
            unlogged[0].end = self._log.end
            logged.append(unlogged.popleft())
        while logged:
            oldest = logged[0]
            assert oldest.end is not None
            if self._log.is_acked_by_any(oldest.start, oldest.end):
                self._outbox.send(oldest.writer, oldest.report)
            elif not self._log.is_skipped_by_all(oldest.start):
                return
            logged.popleft()

    def check_invariants(self) -> None:
        assert len(self._unlogged) + len(self._logged) <= self._tuning.rumors_hot_max
