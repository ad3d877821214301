"""Turns the replica's ``Notify`` effects and write results into log lines, metrics, traces and callbacks."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import chain
from pathlib import Path
from time import monotonic_ns

from kvgossip.model.causality.dot import Dot
from kvgossip.replica.interface.effects import Arrived, Event, MemberEvent, Notify, Replicated, Visible
from kvgossip.replica.interface.results import Rejected, Result, WriteOutcomes, Written
from kvgossip.runtime.activities import Activities, Activity
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.telemetry.metrics import RuntimeMetrics

_FLUSH_S = 1.0
_FLUSH_BYTES = 1 << 16
TRACE_BUFFER_BYTES_MAX = 1 << 20
"""While the trace cannot be written, lines are dropped once this much is waiting."""


class ReplicaReporter:
    def __init__(
        self,
        log: Log,
        metrics: RuntimeMetrics,
        *,
        on_member_event: Callable[[MemberEvent], None],
        on_arrived: Callable[[Arrived], None] | None = None,
        trace: VisibilityTrace | None = None,
    ) -> None:
        """``on_member_event`` must not raise.

        ``on_arrived`` (for the fault-injection UI) and ``trace`` (for benchmarks) record when updates become
        readable on this node.
        """
        self._log = log
        self._replication_lag = metrics.replication_lag
        self._write_counts = metrics.writes
        self._on_member_event = on_member_event
        self._on_arrived = on_arrived
        self._trace = trace
        self._logged_failure: str | int | None = None
        """The ``final`` field of the last logged ``commit-failed`` event, or None while commits succeed."""

    def report(self, notification: Notify) -> None:
        match notification:
            case Notify(Visible(dots=dots)):
                if self._trace is not None:
                    self._trace.record_visible(chain.from_iterable(dots.values()))
            case Notify(Replicated(lags_ms)):
                for lag_ms, count in Counter(lags_ms).items():
                    self._replication_lag.observe(lag_ms / 1_000, count)
            case Notify(Arrived() as arrived):
                if self._on_arrived is not None:
                    self._on_arrived(arrived)
            case Notify(MemberEvent() as event):
                self._log_event(event)
                self._on_member_event(event)
            case Notify(Event() as event):
                self._log_event(event)

    def count_outcomes(self, result: Result) -> None:
        outcomes = result.per_change if isinstance(result, WriteOutcomes) else (result,)
        for outcome in outcomes:
            if isinstance(outcome, Written):
                self._write_counts["written"] += 1
            elif isinstance(outcome, Rejected):
                self._write_counts[outcome.reason.value] += 1

    def report_disk_recovered(self) -> None:
        """Log that commits succeed again, and allow the next failure to be logged."""
        self._logged_failure = None
        self._log.write(Event("commits-again", {}))

    def _log_event(self, event: Event) -> None:
        # A disk that stays full fails every commit, so a failure is logged only if it is the first, or if it
        # differs from the previous one in being permanent (``final``).
        if event.name == "commit-failed":
            if event.fields.get("final") == self._logged_failure:
                return
            self._logged_failure = event.fields.get("final")
        self._log.write(event)


class VisibilityTrace:
    """Records when each write became readable on this node, for benchmarks (``--trace FILE``).

    A line is ``dot monotonic_ns``. The monotonic clock is common to all processes of one machine, so traces
    of several nodes there can be compared. The file is buffered and append-only.
    """

    def __init__(self, path: Path, activities: Activities) -> None:
        """Raises ``OSError``."""
        self._file = path.open("ab", buffering=0)
        self._activities = activities
        self._unwritten = bytearray()
        self._lost_count = 0
        self._is_failing = False

    def record_visible(self, dots: Iterable[Dot]) -> None:
        suffix = f" {monotonic_ns()}\n"
        lines = [str(dot) + suffix for dot in dots]
        if len(self._unwritten) >= TRACE_BUFFER_BYTES_MAX:
            self._lost_count += len(lines)
            return
        self._unwritten += "".join(lines).encode("ascii")
        if len(self._unwritten) >= _FLUSH_BYTES and not self._is_failing:
            self._flush()

    async def flush_periodically(self) -> None:
        while True:
            await asyncio.sleep(_FLUSH_S)
            self._flush()

    def close(self) -> None:
        self._flush()
        with suppress(OSError):  # the node must stop all the same
            self._file.close()

    def _flush(self) -> None:
        try:
            while self._unwritten:
                del self._unwritten[: self._file.write(self._unwritten)]
        except OSError as error:
            self._is_failing = True
            self._activities.report_failure(Activity.TRACE, str(error))
        else:
            self._activities.report_success(Activity.TRACE, lost_lines=self._lost_count)
            self._is_failing, self._lost_count = False, 0
