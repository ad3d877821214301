"""One simulated node: a replica with its disk and clocks, which can be started, crashed and frozen."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from random import Random

from kvgossip.config import DELTA_DOTS_MIN, Tuning
from kvgossip.lab.sim.hosts import EPOCH_MS
from kvgossip.lab.sim.scheduler import MS, Action
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.encoding.entries import decode_clock
from kvgossip.model.ids import Address, Key, ReplicaId, StartNumber
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.results import Ticket
from kvgossip.replica.membership.seed_discovery import META_DISCOVERY, DiscoveryRecord
from kvgossip.replica.membership.seed_list import SeedNames
from kvgossip.replica.replica import NodeProfile, Replica
from tests.simulation.world.checker import BootstrapState, ClockSample, NodeState
from tests.simulation.world.disk import SimDisk
from tests.simulation.world.history import ClientWrite
from tests.simulation.world.members import Process, Row
from tests.simulation.world.oracle.disk_view import CLOCK_RECORD, IDLE_WRITERS_RECORD, combine_clock_records
from tests.simulation.world.registers import as_register

_MILLION = 1_000_000


Input = Callable[[Replica, Now], None]
"""A call into the replica, such as a received frame or a client request, given the node's time."""


@dataclass(slots=True)
class SimClock:
    """A node's monotonic clock and wall clock, which gain ``skew_ppm`` microseconds per simulated second.

    The monotonic clock starts from an arbitrary value after each restart. The wall clock has an offset that
    may jump, and is rounded down to a tick. Coarse ticks make equal timestamps common, which tests that all
    nodes break ties the same way. A change of rate makes neither clock jump.
    """

    skew_ppm: int = 0
    wall_offset_ms: int = 0
    wall_tick_ms: int = 1
    _since_us: int = 0
    """The simulated time of the last rate change or restart."""
    _base_us: int = 0
    """The monotonic clock's reading at ``_since_us``."""
    _wall_us: int = 0
    """Wall-clock time from the start of the simulation to ``_since_us``, excluding the offset."""

    def restart(self, now_us: int, base_ms: int) -> None:
        """Reset the monotonic clock to ``base_ms``, as after a reboot. The wall clock is unchanged."""
        self._rebase(now_us)
        self._base_us = base_ms * MS

    def set_rate(self, now_us: int, skew_ppm: int) -> None:
        self._rebase(now_us)
        self.skew_ppm = skew_ppm

    def read(self, now_us: int) -> Now:
        elapsed_us = self._elapsed_us(now_us)
        wall_ms = EPOCH_MS + self.wall_offset_ms + (self._wall_us + elapsed_us) // MS
        return Now((self._base_us + elapsed_us) // MS, wall_ms - wall_ms % self.wall_tick_ms)

    def offset_ms(self, now_us: int) -> int:
        """How far the wall clock is ahead of simulated time."""
        return self.wall_offset_ms + (self._wall_us + self._elapsed_us(now_us) - now_us) // MS

    def simulated_time_us(self, monotonic_ms: int) -> int:
        """The first simulated moment at which the monotonic clock shows ``monotonic_ms``."""
        elapsed = (monotonic_ms * MS - self._base_us) * _MILLION
        # The double negation rounds the division up, so that a timer never fires early.
        return self._since_us - (-elapsed // (_MILLION + self.skew_ppm))

    def _elapsed_us(self, now_us: int) -> int:
        """Microseconds that this clock has counted since the last change of rate, or the start."""
        return (now_us - self._since_us) * (_MILLION + self.skew_ppm) // _MILLION

    def _rebase(self, now_us: int) -> None:
        elapsed_us = self._elapsed_us(now_us)
        self._base_us += elapsed_us
        self._wall_us += elapsed_us
        self._since_us = now_us


@dataclass(slots=True, eq=False)
class SimNode:
    """A node's persistent state, and its current replica (None while the node is down)."""

    name: str
    address: Address
    seeds: tuple[Address, ...]
    tuning: Tuning
    secret: ClusterSecret
    clock: SimClock
    disk: SimDisk
    rng: Random
    display_name: str = ""
    """The name that the node advertises, if it differs from ``name``."""
    zone: str = ""
    snapshot_rows_min: int = 0
    delta_dots_min: int = DELTA_DOTS_MIN
    tags: tuple[tuple[str, str], ...] = ()
    seed_names: SeedNames | None = None
    """The configured seeds with their addresses, which may include this node's own."""
    scans_local_ports: bool = False
    awaits_silent_seeds: bool = True
    """False stands for ``--wait-for-seeds 0``."""
    copied_address: Address | None = None
    """Another node's address, which this one advertises by mistake."""
    replica: Replica | None = None
    start_count: int = 0
    is_started: bool = False
    """True once the first commit since the last start has completed."""
    has_joined_empty: bool = False
    """True if this process was given a ``join`` before it had any data."""
    is_bootstrapping: bool = False
    """True while the node must not serve clients, because it may be missing data."""
    lacks_data: bool = False
    """True from a start on an empty or damaged disk until the node first reports keys as absent."""
    bootstrap_state: BootstrapState | None = None
    """The last state that was reported to the checkers."""
    deadline_ms: int | None = None
    """The replica's next deadline, by its monotonic clock."""
    timer_us: int | None = None
    """The moment for which the node's one timer is set."""
    pending: dict[int, ClientWrite] = field(default_factory=dict)
    tickets: dict[Ticket, list[ClientWrite]] = field(default_factory=dict)
    """The pending operations that the replica has accepted."""
    on_next_commit: Action | None = None
    """Called once, when the next commit begins. Faults use this to crash the node during a commit."""
    is_frozen: bool = False
    backlog: list[Input] = field(default_factory=list)
    excused_until_us: int = 0
    """Until this time, the node may respond late or reject requests."""

    @property
    def is_up(self) -> bool:
        return self.replica is not None

    @property
    def takes_clients(self) -> bool:
        """True if the node is up, and past the wait for its seeds, in which it rejects all requests."""
        return self.replica is not None and not (
            self.awaits_silent_seeds and self.replica.bootstrap.is_waiting_for_seeds
        )

    @property
    def advertised(self) -> Address:
        return self.copied_address or self.address

    @property
    def running(self) -> Replica:
        assert self.replica is not None, f"{self.name} is down"
        return self.replica

    def now(self, now_us: int) -> Now:
        return self.clock.read(now_us)

    def open(self, now_us: int) -> Replica:
        """Start the node from its disk, with a new start number and a new random generator."""
        assert self.replica is None
        self.start_count += 1
        self.clock.restart(now_us, self.rng.randrange(1 << 40))
        profile = NodeProfile(
            self.display_name or self.name,
            self.advertised,
            f"{self.name}:7700",
            self.seeds,
            self.tuning,
            zone=self.zone,
            tags=self.tags,
            # Report the keys that each commit makes readable, so that the checkers can read them at once.
            announces_visible=True,
            snapshot_rows_min=self.snapshot_rows_min,
            delta_dots_min=self.delta_dots_min,
            awaits_silent_seeds=self.awaits_silent_seeds and not self.scans_local_ports,
            scans_local_ports=self.scans_local_ports,
        )
        self.replica = Replica(
            profile,
            store=self.disk.store,
            secret=self.secret,
            rng=Random(self.rng.getrandbits(64)),
            start_number=StartNumber(self.rng.getrandbits(64)),
            now=self.now(now_us),
            lost_rows=self.disk.has_lost_rows,
        )
        if self.seed_names is not None:
            self.replica.handle_seeds(self.seeds, self.now(now_us), self.seed_names)
        return self.replica

    def crash(self, *, is_power_loss: bool) -> list[ClientWrite]:
        """Kill the process, and return the operations that were still pending."""
        self.disk.crash(is_power_loss=is_power_loss)
        self.replica = None
        self.is_started = self.is_frozen = self.is_bootstrapping = self.has_joined_empty = False
        self.deadline_ms = self.timer_us = self.bootstrap_state = None
        self.backlog.clear()
        self.tickets.clear()
        lost, self.pending = list(self.pending.values()), {}
        return lost

    # -- inspection

    @property
    def has_settled_in_cluster(self) -> bool:
        """True if the node has recorded on disk that its seeds can no longer lead it into another cluster."""
        return self.disk.store.get_meta(META_DISCOVERY) == DiscoveryRecord.SETTLED.value

    @property
    def is_standalone(self) -> bool:
        """True if the node has recorded on disk that it stored its data alone."""
        return self.disk.store.get_meta(META_DISCOVERY) == DiscoveryRecord.STANDALONE.value

    @property
    def replica_id(self) -> ReplicaId:
        return self.running.peers.membership.table.local_member.replica

    def read_state(self, keys: Iterable[Key]) -> NodeState:
        replica = self.running
        status = replica.status()
        rows = {key: as_register(entry) for key in keys if (entry := replica.rows.get(key)) is not None}
        return NodeState(
            self.name, status.root, status.clock, rows, status.replica, replica.group_commit.writer.id
        )

    def read_process(self, now_us: int, reachable: frozenset[ReplicaId], refused_ms: int) -> Process:
        replica = self.running
        table = replica.peers.membership.table  # ``members`` is too slow to call every second
        rows = [Row(table.local_member, table.claim, is_live=True)]
        rows += (Row(peer.member, peer.claim, peer.is_live) for peer in table.counted_members())
        return Process(
            self.name,
            table.local_member,
            {row.member.replica: row for row in rows},
            self.tuning,
            self.seeds,
            replica.peers.local_cluster.identity.id,
            reachable,
            refused_ms,
            reports_conflict=bool(replica.peers.membership.conflicts.lasting(self.now(now_us).monotonic_ms)),
        )

    def sample_clock(self, now_us: int) -> ClockSample:
        now = self.now(now_us)
        peers = [member for member in self.running.members(now) if not member.is_self]
        offset_ms = self.clock.offset_ms(now_us)
        return ClockSample(
            self.name,
            offset_ms=offset_ms,
            corrected_offset_ms=offset_ms + self.running.wall_clock.wall_ms(now) - now.wall_ms,
            correction_ms=self.running.status().clock_correction_ms,
            live_count=sum(peer.state in ("alive", "suspect") for peer in peers),
        )

    def stored_node_clock(self) -> NodeClock:
        """Return the node clock on the disk. Idle and recently active writers are stored apart."""
        parts = [self.disk.store.get_meta(name) for name in (IDLE_WRITERS_RECORD, CLOCK_RECORD)]
        idle, active = (NodeClock() if data is None else decode_clock(data) for data in parts)
        return combine_clock_records(idle, active)
