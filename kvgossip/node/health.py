"""Vital signs: the load and health that a node announces to the others, beside its identity.

The runtime measures what only it can see, every few seconds; the rest is read here. A number that varies all
the time is announced when it has moved by a step, so that an idle cluster sends nothing.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from kvgossip.model.member import METRIC_VALUE_MAX, Load
from kvgossip.node.interface.effects import Now
from kvgossip.node.lifecycle.bootstrap import Bootstrap
from kvgossip.node.scrubber import Scrubber
from kvgossip.node.write_path.admission import Admission
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.clock_skew import ClockOffsets
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.store.interface import Store

CHANGE_THRESHOLD = 0.1
"""A number that varies is announced again when it differs by this share from what was announced."""
CPU_THRESHOLD_PERMILLE = 50
CLOCK_WRONG = "clock-wrong"
MINUTE_MS = 60_000


@dataclass(frozen=True, slots=True)
class Vitals:
    """What the runtime measures of its process and machine."""

    cpu_permille: int
    memory_bytes: int
    disk_free_bytes: int
    """0 if nothing is kept."""
    health_problems: tuple[str, ...] = ()
    """Why it cannot serve, as far as the runtime knows: ``disk-full``, ``loop-stalled``, ``stopping``."""


class HealthReporter:
    """Compares what is measured with what was announced."""

    def __init__(
        self,
        table: MemberTable,
        store: Store,
        group_commit: GroupCommit,
        *,
        admission: Admission,
        offsets: ClockOffsets,
        scrubber: Scrubber,
        bootstrap: Bootstrap,
        read_staleness: Callable[[Now], int | None],
    ) -> None:
        self._table = table
        self._store = store
        self._group_commit = group_commit
        self._admission = admission
        self._offsets = offsets
        self._scrubber = scrubber
        self._bootstrap = bootstrap
        self._read_staleness = read_staleness
        self._measured = Vitals(0, 0, 0)
        self._writes_per_s = 0
        self._started_ms: int | None = None
        """When vitals came first: whoever has compared nothing since may be as old as that."""
        self._last_sample: tuple[int, int] | None = None
        """When vitals last came, and how many own writes there were by then."""

    def handle_vitals(self, vitals: Vitals, now: Now) -> None:
        """Change this node's record if it has news. Troubles are spread at once; digests find numbers."""
        me, now_ms = self._table.local_member, now.monotonic_ms
        self._measured = vitals
        self._started_ms = now_ms if self._started_ms is None else self._started_ms
        staleness_ms = self._read_staleness(now)
        self._writes_per_s = self._sample_write_rate(now_ms)
        tree = self._store.tree.root
        record = replace(
            me,
            troubles=self._health_problems(vitals),
            load=self._damp_load(me.load, self.read_load()),
            root=tree.sum,
            entries=tree.row_count,
            staleness_ms=_round_staleness(
                now_ms - self._started_ms if staleness_ms is None else staleness_ms
            ),
        )
        if record.troubles != me.troubles:
            self._table.set_local_member(record)
        elif record != me:
            self._table.set_local_load(record)

    def read_load(self) -> Load:
        """The numbers as they were measured last, without steps: for the aggregates."""
        measured = self._measured
        return Load(
            self._scrubber.estimate_key_count(),
            self._writes_per_s,
            measured.cpu_permille,
            measured.memory_bytes,
            measured.disk_free_bytes,
        )

    def _sample_write_rate(self, now_ms: int) -> int:
        """Own writes a second since the last call; 0 for the first."""
        count = self._group_commit.writer.issued_count - self._group_commit.writer.history_count
        last, self._last_sample = self._last_sample, (now_ms, count)
        if last is None or now_ms <= last[0]:
            return 0
        return (count - last[1]) * 1_000 // (now_ms - last[0])

    def _health_problems(self, vitals: Vitals) -> tuple[str, ...]:
        health_problems = {*vitals.health_problems, *self._bootstrap.health_problems}
        if self._admission.health_problem is not None:
            health_problems.add(self._admission.health_problem)
        if self._offsets.correction_ms:
            health_problems.add(CLOCK_WRONG)
        return tuple(sorted(health_problems))

    def _damp_load(self, old: Load, new: Load) -> Load:
        cpu_has_changed = abs(new.cpu_permille - old.cpu_permille) >= CPU_THRESHOLD_PERMILLE
        return Load(
            keys=min(new.keys, METRIC_VALUE_MAX),
            writes_per_s=_damp(old.writes_per_s, new.writes_per_s),
            cpu_permille=new.cpu_permille if cpu_has_changed else old.cpu_permille,
            memory_bytes=_damp(old.memory_bytes, new.memory_bytes),
            disk_free_bytes=_damp(old.disk_free_bytes, new.disk_free_bytes),
        )


def _round_staleness(staleness_ms: int) -> int:
    """1, 2, 4, 8 minutes and so on; 0 below the first."""
    minutes = staleness_ms // MINUTE_MS
    return (1 << minutes.bit_length() >> 1) * MINUTE_MS


def _damp(old: int, new: int) -> int:
    return new if abs(new - old) > CHANGE_THRESHOLD * old else old
