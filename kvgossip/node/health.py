"""Vital signs: the load and health that a node announces to the others, beside its identity.

The runtime measures what only it can see, every few seconds; the rest is read here. A number that varies all
the time is announced when it has moved by a step, so that an idle cluster sends nothing.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from kvgossip.model.member import NUMBER_MAX, Load
from kvgossip.node.interface.effects import Now
from kvgossip.node.lifecycle.bootstrap import Bootstrap
from kvgossip.node.scrubber import Scrubber
from kvgossip.node.write_path.admission import Admission
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.clock_skew import ClockOffsets
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.store.interface import Store

STEP = 0.1
"""A number that varies is announced again when it differs by this share from what was announced."""
CPU_STEP_PERMILLE = 50
CLOCK_WRONG = "clock-wrong"
MINUTE_MS = 60_000


@dataclass(frozen=True, slots=True)
class Vitals:
    """What the runtime measures of its process and machine."""

    cpu_permille: int
    memory_bytes: int
    disk_free_bytes: int
    """0 if nothing is kept."""
    troubles: tuple[str, ...] = ()
    """Why it cannot serve, as far as the runtime knows: ``disk-full``, ``loop-stalled``, ``stopping``."""


class VitalSigns:
    """Compares what is measured with what was announced."""

    def __init__(
        self,
        table: MemberTable,
        store: Store,
        staging: GroupCommit,
        *,
        admission: Admission,
        offsets: ClockOffsets,
        recount: Scrubber,
        catching_up: Bootstrap,
        read_staleness: Callable[[Now], int | None],
    ) -> None:
        self._table = table
        self._store = store
        self._staging = staging
        self._admission = admission
        self._offsets = offsets
        self._recount = recount
        self._catching_up = catching_up
        self._read_staleness = read_staleness
        self._measured = Vitals(0, 0, 0)
        self._writes_per_s = 0
        self._began_ms: int | None = None
        """When vitals came first: whoever has compared nothing since may be as old as that."""
        self._last: tuple[int, int] | None = None
        """When vitals last came, and how many own writes there were by then."""

    def handle_vitals(self, vitals: Vitals, now: Now) -> None:
        """Change this node's record if it has news. Troubles are spread at once; digests find numbers."""
        me, now_ms = self._table.me, now.monotonic_ms
        self._measured = vitals
        self._began_ms = now_ms if self._began_ms is None else self._began_ms
        staleness_ms = self._read_staleness(now)
        self._writes_per_s = self._read_rate(now_ms)
        tree = self._store.tree.root
        record = replace(
            me,
            troubles=self._troubles(vitals),
            load=self._steady(me.load, self.read_load()),
            root=tree.sum,
            entries=tree.row_count,
            staleness_ms=_in_steps(now_ms - self._began_ms if staleness_ms is None else staleness_ms),
        )
        if record.troubles != me.troubles:
            self._table.set_me(record)
        elif record != me:
            self._table.set_my_load(record)

    def read_load(self) -> Load:
        """The numbers as they were measured last, without steps: for the aggregates."""
        measured = self._measured
        return Load(
            self._recount.estimate_key_count(),
            self._writes_per_s,
            measured.cpu_permille,
            measured.memory_bytes,
            measured.disk_free_bytes,
        )

    def _read_rate(self, now_ms: int) -> int:
        """Own writes a second since the last call; 0 for the first."""
        count = self._staging.writer.issued_count - self._staging.writer.history_count
        last, self._last = self._last, (now_ms, count)
        if last is None or now_ms <= last[0]:
            return 0
        return (count - last[1]) * 1_000 // (now_ms - last[0])

    def _troubles(self, vitals: Vitals) -> tuple[str, ...]:
        troubles = {*vitals.troubles, *self._catching_up.troubles}
        if self._admission.trouble is not None:
            troubles.add(self._admission.trouble)
        if self._offsets.correction_ms:
            troubles.add(CLOCK_WRONG)
        return tuple(sorted(troubles))

    def _steady(self, old: Load, new: Load) -> Load:
        cpu_has_moved = abs(new.cpu_permille - old.cpu_permille) >= CPU_STEP_PERMILLE
        return Load(
            keys=min(new.keys, NUMBER_MAX),
            writes_per_s=_stepped(old.writes_per_s, new.writes_per_s),
            cpu_permille=new.cpu_permille if cpu_has_moved else old.cpu_permille,
            memory_bytes=_stepped(old.memory_bytes, new.memory_bytes),
            disk_free_bytes=_stepped(old.disk_free_bytes, new.disk_free_bytes),
        )


def _in_steps(staleness_ms: int) -> int:
    """1, 2, 4, 8 minutes and so on; 0 below the first."""
    minutes = staleness_ms // MINUTE_MS
    return (1 << minutes.bit_length() >> 1) * MINUTE_MS


def _stepped(old: int, new: int) -> int:
    return new if abs(new - old) > STEP * old else old
