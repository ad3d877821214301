"""Publishes a node's load and health problems in its member record, and remembers its last backup.

Health problems are short labels such as ``disk-full``, and peers avoid a node that has any.
The table in ``model/health.py`` says which are published. Stalled replication (``health/lag/stalls.py``) is
logged here, but is not published, so that peers keep repairing this node.

The runtime reports process and host measurements every few seconds, and the rest is read from the replica. A
fluctuating value is published only when it changes by a threshold, so an idle cluster sends no updates.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from kvgossip.model.aggregate import Estimate, initial_mass
from kvgossip.model.health import HealthProblem, Reaction, causes
from kvgossip.model.ids import ReplicaId
from kvgossip.model.member import METRIC_VALUE_MAX, Load
from kvgossip.replica.bootstrap.phases import Bootstrap
from kvgossip.replica.clocks.clock_skew import ClockOffsets
from kvgossip.replica.component import Component
from kvgossip.replica.health.scrubber import Scrubber
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.interface.status import Stall
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.merging.entry_stager import LOGGED_KEY_BYTES_MAX
from kvgossip.replica.writes.admission import Admission
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import Store

CHANGE_THRESHOLD = 0.1
"""A fluctuating value is republished when it differs from the published one by this fraction."""
CPU_THRESHOLD_PERMILLE = 50
MINUTE_MS = 60_000

META_LAST_BACKUP = "last-backup"


@dataclass(frozen=True, slots=True)
class Vitals:
    """The runtime's measurements of its process and host."""

    cpu_permille: int
    memory_bytes: int
    disk_free_bytes: int
    """0 for an in-memory store."""
    health_problems: tuple[str, ...] = ()
    """The problems that the runtime has detected: ``disk-full``, ``loop-stalled``, ``stopping``."""


class HealthReporter:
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
        effects: EffectQueue,
        read_staleness: Callable[[Now], int | None],
        read_stalls: Callable[[], list[Stall]],
        probe_interval_ms: int,
    ) -> None:
        self._probe_interval_ms = probe_interval_ms
        self._table = table
        self._store = store
        self._group_commit = group_commit
        self._admission = admission
        self._offsets = offsets
        self._scrubber = scrubber
        self._bootstrap = bootstrap
        self._effects = effects
        self._read_staleness = read_staleness
        self._read_stalls = read_stalls
        self._logged_stalls: dict[ReplicaId, Stall] = {}
        self._measured = Vitals(0, 0, 0)
        self._writes_per_s = 0
        self._started_ms: int | None = None
        """The time of the first measurement. Staleness counts from here until the node first syncs."""
        self._last_sample_ms: int | None = None
        self._last_write_count = 0

    def handle_vitals(self, vitals: Vitals, now: Now) -> None:
        """Update the member record. Health changes are gossiped at once, and load by periodic state sync."""
        local, now_ms = self._table.local_member, now.monotonic_ms
        self._measured = vitals
        self._log_stalls()
        if self._started_ms is None:
            self._started_ms = now_ms
        staleness_ms = self._read_staleness(now)
        if staleness_ms is None:
            staleness_ms = now_ms - self._started_ms
        self._writes_per_s = self._sample_write_rate(now_ms)
        tree = self._store.tree.root
        record = replace(
            local,
            health_problems=self._health_problems(vitals),
            load=self._damp_load(local.load, self.read_load()),
            root=tree.sum,  # the root hash of the Merkle tree
            entries=tree.row_count,
            staleness_ms=_round_staleness(staleness_ms),
        )
        if record.health_problems != local.health_problems:
            self._table.set_local_member(record)
        elif record != local:
            self._table.set_local_load(record)

    def read_load(self) -> Load:
        """Return the latest measurements without damping, for the cluster-wide aggregates."""
        measured = self._measured
        return Load(
            self._scrubber.census.estimate_key_count(),
            self._writes_per_s,
            measured.cpu_permille,
            measured.memory_bytes,
            measured.disk_free_bytes,
        )

    def add_up_loads(self, now_ms: int) -> Estimate | None:
        """Return the totals of the live members, if the cluster has a large zone."""
        layout = self._table.layout
        if not layout.large_zones:
            return None
        mass = initial_mass(self.read_load(), is_starter=True)
        for peer in self._table.live():
            mass = mass.plus(initial_mass(peer.member.load, is_starter=False))
        # A border sends the records of its inner neighbors in turn, about one per probe interval.
        far_count = sum(peer.is_live for peer in layout.far.values())
        read_ms = now_ms - far_count * self._probe_interval_ms
        return Estimate(
            0, read_ms, mass, (), round(mass.count), changed_count=0, value_error=CHANGE_THRESHOLD
        )

    def _log_stalls(self) -> None:
        """Log each stall once when it begins, and once when it ends."""
        stalls = {stall.replica: stall for stall in self._read_stalls()}
        for replica, stall in stalls.items():
            if replica not in self._logged_stalls:
                # A storage key starts with its kind.
                name = (stall.key or b"")[1:][:LOGGED_KEY_BYTES_MAX]
                key = {"key": name.decode(errors="backslashreplace")} if name else {}
                self._effects.log("replication-stalled", member=stall.name, cause=stall.cause.value, **key)
        for replica, stall in self._logged_stalls.items():
            if replica not in stalls:
                self._effects.log("replication-stall-ended", member=stall.name)
        self._logged_stalls = stalls

    def _sample_write_rate(self, now_ms: int) -> int:
        """Return the client writes per second since the last call, or 0 on the first call."""
        # Each write takes one dot. Dots for internal history rows are not client writes.
        count = self._group_commit.writer.issued_count - self._group_commit.writer.history_count
        last_ms, new_count = self._last_sample_ms, count - self._last_write_count
        self._last_sample_ms, self._last_write_count = now_ms, count
        if last_ms is None or now_ms <= last_ms:
            return 0
        return new_count * 1_000 // (now_ms - last_ms)

    def _health_problems(self, vitals: Vitals) -> tuple[str, ...]:
        health_problems = {*vitals.health_problems, *self._bootstrap.health_problems}
        if self._admission.health_problem is not None:
            health_problems.add(self._admission.health_problem)
        # A nonzero correction means that this node's wall clock disagrees with most of its peers.
        if self._offsets.correction_ms:
            health_problems.add(HealthProblem.CLOCK_WRONG)
        return tuple(sorted(str(name) for name in health_problems if causes((name,), Reaction.GOSSIPED)))

    def _damp_load(self, old: Load, new: Load) -> Load:
        cpu_has_changed = abs(new.cpu_permille - old.cpu_permille) >= CPU_THRESHOLD_PERMILLE
        return Load(
            keys=min(new.keys, METRIC_VALUE_MAX),
            writes_per_s=_damp(old.writes_per_s, new.writes_per_s),
            cpu_permille=new.cpu_permille if cpu_has_changed else old.cpu_permille,
            memory_bytes=_damp(old.memory_bytes, new.memory_bytes),
            disk_free_bytes=_damp(old.disk_free_bytes, new.disk_free_bytes),
        )


class LastBackup(Component):
    """Persists the time of this node's last successful backup."""

    def __init__(self, store: Store, group_commit: GroupCommit) -> None:
        self._group_commit = group_commit
        stored = store.get_meta(META_LAST_BACKUP)
        self.taken_ms = None if stored is None else int.from_bytes(stored, "big")
        """The wall time of the last backup, or None if there has been none."""

    def record(self, taken_ms: int) -> None:
        self.taken_ms = max(taken_ms, 0)
        self.stage()

    def stage(self) -> None:
        if self.taken_ms is not None:
            self._group_commit.stage_meta(META_LAST_BACKUP, self.taken_ms.to_bytes(8, "big"))

    def check_invariants(self) -> None:
        assert self.taken_ms is None or self.taken_ms >= 0, "the time of the last backup is negative"


def _round_staleness(staleness_ms: int) -> int:
    """Round down to 0, 1, 2, 4, 8, ... minutes, so that growing staleness rarely changes the record."""
    minutes = staleness_ms // MINUTE_MS
    if minutes == 0:
        return 0
    highest_power_of_two = 1 << (minutes.bit_length() - 1)
    return highest_power_of_two * MINUTE_MS


def _damp(old: int, new: int) -> int:
    return new if abs(new - old) > CHANGE_THRESHOLD * old else old
