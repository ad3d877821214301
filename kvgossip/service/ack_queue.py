"""Waits for the acknowledgments of a batch or a range delete, which keeps writing meanwhile.

The writes are queued in groups, and the peers are asked about each at once, so that round trips overlap. The
time limit applies only to the oldest unconfirmed writes, like TCP's retransmission timer: it restarts with
each confirmation, and so does not limit the size of the request.

After a timeout the queue is *stalled*, and reports each group without waiting. A dead peer therefore delays
the request only once. The queue waits again if the writes that timed out are confirmed after all.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial

from kvgossip.model.causality.dot import Dot
from kvgossip.replica.interface.status import WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal
from kvgossip.runtime.node import Node
from kvgossip.service.dependencies import DotRange

RANGES_IN_FLIGHT_MAX = 256
"""The peers are asked about at most this many ranges at a time."""
REPAIR_AFTER_S = 0.2
"""Anti-entropy is requested after this long without a confirmation. Gossip may have given up on a write."""

type GroupCallback = Callable[[WriteAckReport | None], None]
"""Receives the report of a group's least replicated range, or None if it has no ranges."""


@dataclass(slots=True)
class _PendingRange:
    dots: DotRange
    reply: GroupCallback | None = None
    """Set on the last range of a group."""
    report: WriteAckReport | None = None
    """The best result of its queries so far."""
    query_count: int = 0
    has_final_query: bool = False
    """True if a failure of the latest query is the result."""
    is_done: bool = False


class AckQueue:
    """It needs no closing: its queries and its timer end by themselves."""

    def __init__(self, node: Node, goal: AckGoal, wait_s: float) -> None:
        self._node = node
        self._goal = goal
        self._wait_ms = int(wait_s * 1_000)
        self._is_stalled = not self._wait_ms
        self._loop = asyncio.get_running_loop()
        self._in_flight: deque[_PendingRange] = deque()
        self._waiting: deque[_PendingRange] = deque()
        self._group_reports: list[WriteAckReport] = []
        """The results so far of the oldest group."""
        self._overdue: DotRange | None = None
        """The range whose confirmation ends the stall."""
        self._is_probing = False
        self._repair_timer: asyncio.TimerHandle | None = None

    def add(self, ranges: Sequence[DotRange], reply: GroupCallback) -> None:
        """Queue a group of committed writes. ``reply`` is called exactly once, and must not raise."""
        if not ranges:
            reply(None)
            return
        self._waiting.extend(map(_PendingRange, ranges))
        self._waiting[-1].reply = reply
        self._advance()

    def _advance(self) -> None:
        in_flight = self._in_flight
        while in_flight and in_flight[0].is_done:
            self._finish(in_flight.popleft())
        if in_flight and not in_flight[0].has_final_query:
            # The deadline of a query is fixed, so restarting the wait takes a new one.
            self._ask(in_flight[0], is_final=True)
        while self._waiting and len(in_flight) < RANGES_IN_FLIGHT_MAX:
            in_flight.append(self._waiting.popleft())
            self._ask(in_flight[-1], is_final=self._is_stalled or len(in_flight) == 1)
        if in_flight and self._repair_timer is None:
            self._repair_timer = self._loop.call_later(REPAIR_AFTER_S, self._request_repair)

    def _finish(self, pending: _PendingRange) -> None:
        assert pending.report is not None
        if self._repair_timer is not None:
            self._repair_timer.cancel()
            self._repair_timer = None
        if self._is_stalled and not pending.report.is_goal_reached:
            self._probe(pending.dots)
        self._group_reports.append(pending.report)
        if pending.reply is not None:
            reports, self._group_reports = self._group_reports, []
            pending.reply(least_replicated(reports))

    def _ask(self, pending: _PendingRange, *, is_final: bool) -> None:
        pending.query_count += 1
        pending.has_final_query = is_final
        wait_ms = 0 if self._is_stalled else self._wait_ms
        self._query(
            pending.dots, wait_ms, partial(self._handle_report, pending, pending.query_count, wait_ms)
        )

    def _query(self, dots: DotRange, wait_ms: int, reply: Callable[[WriteAckReport], None]) -> None:
        def defer(report: WriteAckReport) -> None:  # the node may reply before it returns
            self._loop.call_soon(reply, report)

        goal = replace(self._goal, first_counter=dots.first)
        self._node.begin_find_copies(Dot(dots.writer, dots.last), goal, wait_ms, defer)

    def _handle_report(
        self, pending: _PendingRange, query_number: int, wait_ms: int, report: WriteAckReport
    ) -> None:
        if pending.is_done:
            return
        pending.report = max(report, pending.report or report, key=_rank)
        if report.is_goal_reached:
            pending.is_done = True
            self._in_flight[0].has_final_query = False  # restarts its wait: large values arrive in any order
        elif query_number < pending.query_count:
            return
        elif pending.has_final_query:
            pending.is_done = True
            if wait_ms:
                self._is_stalled = True
        else:  # its own wait has not begun yet
            self._ask(pending, is_final=self._is_stalled)
        self._advance()

    def _probe(self, missed: DotRange) -> None:
        """Keep one query open for the first range that was missed, to notice when the peers are back."""
        self._overdue = self._overdue or missed
        if not self._is_probing:
            self._is_probing = True
            self._query(self._overdue, self._wait_ms, self._handle_probe)

    def _handle_probe(self, report: WriteAckReport) -> None:
        self._is_probing = False
        if report.is_goal_reached:
            self._is_stalled, self._overdue = False, None

    def _request_repair(self) -> None:
        self._repair_timer = None
        if self._node.is_ready:
            self._node.refresh()
            self._advance()


def least_replicated(reports: Iterable[WriteAckReport | None]) -> WriteAckReport | None:
    return min(filter(None, reports), key=_rank, default=None)


def _rank(report: WriteAckReport) -> tuple[bool, int]:
    return report.is_goal_reached, report.count
