"""The responding side of write acknowledgments: tells a peer whether this node has a write on disk.

A request is checked against the committed node clock. It is a long poll: if the write is missing, the
response is held until the write commits or the request's ``wait_ms`` has passed. Meanwhile, a request with
``wants_parts`` gets a response whenever more of its writes have been committed.

Invariant: no request is held whose writes are all durable.
"""

from collections.abc import Callable
from typing import NamedTuple

from kvgossip.model.causality.intervals import Intervals, contains_all, difference
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import Address
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.merging.uncontested_writes import UncontestedWrites
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.pending_batch import PendingBatch
from kvgossip.wire.messages import RangeAsk, WriteAsk, WriteTold

WAITING_MAX = 4_096
"""How many peer requests may wait for a write. Further ones get an immediate response and are retried."""


class WaitingRequest(NamedTuple):
    request: WriteAsk | RangeAsk
    deadline_ms: int
    reported_part: Intervals


class AckResponder:
    def __init__(
        self,
        group_commit: GroupCommit,
        uncontested: UncontestedWrites,
        outbox: Outbox,
        *,
        wake_by: Callable[[int], None],
    ) -> None:
        """``wake_by`` schedules a call of ``expire`` for no later than the given time."""
        self._group_commit = group_commit
        self._uncontested = uncontested
        self._outbox = outbox
        self._wake_by = wake_by
        self.waiting: dict[tuple[Address, int], WaitingRequest] = {}
        """The held requests, by sender and request number, so that a retransmission replaces the original."""

    def handle_request(self, sender: Address, request: WriteAsk | RangeAsk, now_ms: int) -> None:
        """Respond at once, or hold the request until the write commits or its deadline passes."""
        if self._has_writes(request):
            self._confirm(sender, request, _counters_of(request))
            return
        part = self._report_part(sender, request, reported=())
        if request.wait_ms and len(self.waiting) < WAITING_MAX:
            deadline_ms = now_ms + request.wait_ms
            self.waiting[sender, request.number] = WaitingRequest(request, deadline_ms, part)
            self._wake_by(deadline_ms)
        else:
            self._outbox.send(sender, WriteTold(request.number, has_write=False))

    def acknowledge(self, batch: PendingBatch) -> None:
        """Acknowledge the held requests whose writes are now durable."""
        for (sender, number), waiting in list(self.waiting.items()):
            if self._has_writes(waiting.request):
                self._respond(sender, waiting.request)
            elif waiting.request.dot.writer in batch.changed_writers:
                part = self._report_part(sender, waiting.request, reported=waiting.reported_part)
                self.waiting[sender, number] = WaitingRequest(waiting.request, waiting.deadline_ms, part)

    def expire(self, now_ms: int) -> None:
        for (sender, _), waiting in list(self.waiting.items()):
            if waiting.deadline_ms <= now_ms:
                self._respond(sender, waiting.request)

    def check_invariants(self) -> None:
        assert len(self.waiting) <= WAITING_MAX
        for waiting in self.waiting.values():
            assert not self._has_writes(waiting.request), "a durable write was not acknowledged"

    def _report_part(
        self, sender: Address, request: WriteAsk | RangeAsk, *, reported: Intervals
    ) -> Intervals:
        """Return the part of a shared query's writes that is here, and send it unless it was ``reported``."""
        if not isinstance(request, RangeAsk) or not request.wants_parts:
            return ()
        requested = _counters_of(request)
        committed = self._group_commit.committed_clock.ranges.get(request.dot.writer, ())
        part = difference(requested, difference(requested, committed))
        if part and part != reported:
            self._confirm(sender, request, part)
        return part

    def _respond(self, sender: Address, request: WriteAsk | RangeAsk) -> None:
        del self.waiting[sender, request.number]
        if self._has_writes(request):
            self._confirm(sender, request, _counters_of(request))
        else:
            self._outbox.send(sender, WriteTold(request.number, has_write=False))

    def _confirm(self, sender: Address, request: WriteAsk | RangeAsk, counters: Intervals) -> None:
        """Say that these of the requested writes are durable, and which of them were contested."""
        writer, has_all = request.dot.writer, counters == _counters_of(request)
        contested = self._uncontested.contested_among(writer, counters)
        response = WriteTold(
            request.number,
            has_all,
            b"" if has_all else encode_clock(NodeClock({writer: counters})),
            encode_clock(NodeClock({writer: contested})) if contested else b"",
            self._group_commit.writer.id_unless_replica,
        )
        self._outbox.send(sender, response)

    def _has_writes(self, request: WriteAsk | RangeAsk) -> bool:
        committed = self._group_commit.committed_clock.ranges.get(request.dot.writer, ())
        return contains_all(committed, _counters_of(request))


def _counters_of(request: WriteAsk | RangeAsk) -> Intervals:
    """If a faulty peer sends a ``first`` above the last counter, only the last one counts."""
    last = request.dot.counter
    return ((min(request.first, last) if isinstance(request, RangeAsk) else last, last),)
