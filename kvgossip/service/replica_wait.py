"""The waits of a request with ``copies``: for the writes of other nodes, and for their acknowledgments.

A read first *catches up*, so that this node has every write that enough nodes had stored, and then reads
locally. A write is applied first, and then waits until enough nodes have it.

A delete does both, because it removes only what this node has seen: the additions of a member, the siblings
of an ``mv`` key, the increments of a counter, the keys under a prefix. Even a ``kv`` key may be a counter, or
have a later timestamp, on another node. Only a delete with a causal context names what it removes.

A delete that finds nothing to remove relies on earlier deletes, which may exist only on this node. It waits
for those instead, or a later majority read at other nodes could still return the value. Each of these
*dependencies* may be acknowledged by different nodes, since any two majorities overlap.
"""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from time import monotonic
from typing import NamedTuple

from kvgossip.errors import KvGossipError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.tokens.session_token import DotSpans, widen_spans
from kvgossip.node.interface.results import NoChange, Written
from kvgossip.node.interface.status import ReadQuorumReport, WriteAckReport
from kvgossip.node.read_path.view import read_view
from kvgossip.node.replication.write_acks import AckGoal
from kvgossip.node.write_path.operations import Change, Write
from kvgossip.service.caller import ANTI_ENTROPY_AFTER_S, Caller, check_ready
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.missing_copies import describe_missing

SILENT_NAMES_MAX = 10
"""An error names at most this many of the nodes that did not respond."""


class ReplicaWait:
    """The state of one request. Its waits together take at most ``wait_s``; its own work does not count."""

    def __init__(self, caller: Caller, goal: AckGoal, wait_s: float) -> None:
        self.goal = goal
        self.catch_up_report: ReadQuorumReport | None = None
        """None unless the request has tried to catch up."""
        self._caller = caller
        self._remaining_s = wait_s
        self._dependencies: DotSpans = {}
        self._relies_on_earlier_writes = False

    # -- catching up

    async def catch_up(self) -> ReadQuorumReport:
        """Fetch the writes that enough nodes have stored. Only the first call of a request does so."""
        if self.catch_up_report is None:
            with self._spending_time() as wait_ms:
                self.catch_up_report = await self._caller.node.catch_up_with(self.goal, wait_ms=wait_ms)
        return self.catch_up_report

    async def prepare_read(self) -> ReadQuorumReport:
        """Catch up, or raise ``OperationError``."""
        report = await self.catch_up()
        check_ready(self._caller.node)
        if not report.is_goal_reached:
            raise self.catch_up_error()
        return report

    async def prepare_writes(self, changes: Iterable[Change]) -> None:
        """Catch up if a change needs that. A failure shows only in the result of ``confirm``."""
        if any(map(_deletes_what_node_has_seen, changes)):
            await self.catch_up()

    @property
    def has_failed_to_catch_up(self) -> bool:
        return self.catch_up_report is not None and not self.catch_up_report.is_goal_reached

    def catch_up_error(self) -> OperationError:
        """Return the error for a read, after the request has failed to catch up."""
        report = self.catch_up_report
        assert report is not None
        if report.is_behind:
            return OperationError(
                Reason.BEHIND_REPLICAS,
                "enough nodes responded, but this node has not received all of their writes yet; retry, try"
                " another node, or wait longer",
            )
        return OperationError(Reason.TOO_FEW_REPLICAS, _explain_too_few(report, self.goal))

    # -- acknowledgments

    def record_outcomes(
        self, changes: Sequence[Change], outcomes: Sequence[Written | NoChange | KvGossipError]
    ) -> None:
        """Add the dependencies of changes that have been committed. Raises ``CorruptRowError``."""
        caller = self._caller
        for change, outcome in zip(changes, outcomes, strict=True):
            if isinstance(outcome, Written):
                self.record_write(outcome.dot)
            elif isinstance(outcome, NoChange) and isinstance(change, Write):
                self.record_earlier_writes(read_view(caller.node.replica, change.key, caller.wall_ms).dots())

    def record_write(self, dot: Dot) -> None:
        widen_spans(self._dependencies, dot.writer, dot.counter, dot.counter)

    def record_earlier_writes(self, dots: Iterable[Dot] = (), spans: DotSpans | None = None) -> None:
        """Add the writes that a delete has read, including the tombstones that left it nothing to do."""
        for dot in dots:
            self.record_write(dot)
            self._relies_on_earlier_writes = True
        for writer, (first, last) in (spans or {}).items():
            widen_spans(self._dependencies, writer, first, last)
            self._relies_on_earlier_writes = True

    async def confirm(self) -> "Confirmation":
        """Wait until enough nodes have the dependencies that were recorded since the previous call."""
        reports = await self._find_copies()
        acks = min(reports, key=lambda report: (report.is_goal_reached, report.count), default=None)
        if self.has_failed_to_catch_up:
            failure = (
                f"the delete may have missed writes on other nodes, so repeat it: {self.catch_up_error()}"
            )
        else:
            failure = _explain_missed_goal(acks)
        return Confirmation(acks, self.catch_up_report, failure)

    async def _find_copies(self) -> list[WriteAckReport]:
        node = self._caller.node
        spans, self._dependencies = self._dependencies, {}
        needs_anti_entropy, self._relies_on_earlier_writes = self._relies_on_earlier_writes, False
        with self._spending_time() as wait_ms:
            queries = [
                node.find_copies(
                    Dot(writer, last), goal=replace(self.goal, first_counter=first), wait_ms=wait_ms
                )
                for writer, (first, last) in spans.items()
            ]
            if len(queries) <= 1 and not needs_anti_entropy:
                return [await query for query in queries]
            reports = asyncio.gather(*queries)
            try:
                # Gossip may have given up on an earlier write, and then only anti-entropy delivers it.
                while not (await asyncio.wait([reports], timeout=ANTI_ENTROPY_AFTER_S))[0]:
                    if node.is_ready:
                        node.refresh()
                return reports.result()
            finally:
                reports.cancel()

    @contextmanager
    def _spending_time(self) -> Iterator[int]:
        """Yield the milliseconds that remain, and deduct the duration of the block."""
        started_s = monotonic()
        yield int(self._remaining_s * 1_000)
        self._remaining_s = max(0.0, self._remaining_s - (monotonic() - started_s))


class Confirmation(NamedTuple):
    """Whether the changes of a request have reached enough nodes."""

    acks: WriteAckReport | None
    """The report of the least replicated dependency, or None if there was none."""
    catch_up: ReadQuorumReport | None
    """None if the request did not have to catch up."""
    failure: str
    """Why the goal was missed, and the remedy. Empty if it was reached."""

    @property
    def is_goal_reached(self) -> bool:
        return not self.failure

    def of_change(self, change: Change) -> "Confirmation":
        """Narrow this to one change of a batch. A failure to catch up concerns only the deletes."""
        if _deletes_what_node_has_seen(change):
            return self
        return Confirmation(self.acks, None, _explain_missed_goal(self.acks))

    @property
    def counts(self) -> tuple[int, int] | None:
        """The number of nodes that are known to agree, and the number of members. None if unknown."""
        if self.acks is not None:
            return (self.acks.count, len(self.acks.members)) if self.acks.members else None
        if self.catch_up is not None:  # this node has the state that it has found, whatever else is unknown
            return max(self.catch_up.synced_count, 1), max(self.catch_up.member_count, 1)
        return None


def _deletes_what_node_has_seen(change: Change) -> bool:
    return isinstance(change, Write) and change.value is None and change.context is None


def _explain_missed_goal(acks: WriteAckReport | None) -> str:
    return "" if acks is None or acks.is_goal_reached else describe_missing(acks)


def _explain_too_few(report: ReadQuorumReport, goal: AckGoal) -> str:
    if not report.member_count and goal.zone is not None:
        return f"this node knows no member in the zone {goal.zone!r}; check the name with `kvgossip members`"
    if not report.member_count:
        return "this node has not found its cluster yet, so it cannot count the members; try another node"
    if report.required_count > report.member_count:
        return (
            f"the request needs {report.required_count} nodes, but the cluster has only"
            f" {report.member_count}; ask for fewer"
        )
    names = ", ".join(report.silent[:SILENT_NAMES_MAX])
    if len(report.silent) > SILENT_NAMES_MAX:
        names += f" and {len(report.silent) - SILENT_NAMES_MAX} more"
    return (
        f"{report.required_count} of {report.member_count} nodes must respond, but only"
        f" {report.response_count} did (no response from {names}); try another node, wait longer,"
        " start the missing nodes, or remove those that are gone for good with"
        " `kvgossip forget`"
    )
