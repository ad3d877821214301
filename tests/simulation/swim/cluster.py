"""A simulated SWIM cluster, on a network with message loss, delays and partitions.

The cluster starts in steady state: all member tables are complete and identical, and every member is
confirmed.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from random import Random

from kvgossip.config import Tuning
from kvgossip.lab.sim.scheduler import MS, Scheduler
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import Load, Member, MemberClaim, MemberRow, MemberState
from tests.simulation.swim.node import MemberNode
from tests.simulation.world.fault import FaultCounts
from tests.simulation.world.network import SimNetwork

SEED_COUNT = 3
"""The number of seed nodes, which are the first nodes of the cluster."""


@dataclass(frozen=True, slots=True)
class TableChange:
    """A change of ``subject`` in the member table of ``observer``, such as to "suspect" or "down"."""

    at_ms: int
    observer: ReplicaId
    kind: str
    subject: ReplicaId
    is_accurate: bool
    """False if the observer marked a member down that is running and not frozen."""


class MemberCluster:
    """A cluster of ``MemberNode`` objects. The node at index ``i`` has replica ID ``i + 1``."""

    def __init__(
        self,
        node_count: int,
        seed: int,
        *,
        zones: tuple[str, ...] = ("",),
        cross_zone_delay_us: int = 0,
    ) -> None:
        """Assign nodes to ``zones`` round-robin. Frames between zones take ``cross_zone_delay_us`` longer."""
        self.tuning = Tuning()
        self.rng = Random(f"members {seed}")
        self.scheduler = Scheduler()
        self.injected: FaultCounts = Counter()
        self.network = SimNetwork(
            self.scheduler, Random(self.rng.getrandbits(64)), self._deliver, self.injected
        )
        self.table_changes: list[TableChange] = []
        self.frame_bytes_max = 0
        self.cross_zone_bytes = 0
        self.sent_to: Counter[Address] = Counter()
        """Bytes sent to each address, whether a node is there or not."""
        self._cross_zone_delay_us = cross_zone_delay_us
        members = [_member(index, zones[index % len(zones)]) for index in range(node_count)]
        self._seeds = tuple(member.peer for member in members[:SEED_COUNT])
        rows = [MemberRow(member, MemberClaim(member.generation), 0) for member in members]
        replica_ids = {member.peer: member.replica for member in members}
        self.nodes = [self._start(member, rows, replica_ids) for member in members]
        self._zones = {member.peer: member.zone for member in members}
        self._by_address = {node.address: node for node in self.nodes}
        for node in self.nodes:
            for member in members:
                node.membership.table.confirm(member.replica)
            # Discard the changes from this setup, so that ``table_changes`` starts empty.
            node.take_changes()
            self._flush(node)

    # -- time

    @property
    def now_ms(self) -> int:
        return self.scheduler.now_us // MS

    def run(self, duration_ms: int) -> None:
        self.scheduler.run_until(self.scheduler.now_us + duration_ms * MS)

    def run_until(self, is_done: Callable[[], bool], limit_ms: int, step_ms: int = 20) -> int | None:
        started_ms = self.now_ms
        while not is_done():
            if self.now_ms - started_ms >= limit_ms:
                return None
            self.run(step_ms)
        return self.now_ms - started_ms

    # -- faults

    def crash(self, node: MemberNode) -> None:
        node.is_running = False

    def restart(self, node: MemberNode, address: Address | None = None) -> MemberNode:
        """Start a stopped node again with the table that it had, at ``address`` if that is given."""
        assert not node.is_running
        old = node.membership.table.local_member
        me = replace(old, generation=Generation(old.generation + 1), version=1, peer=address or old.peer)
        restarted = self._start(me, node.rows(), {})
        restarted.sent_bytes, restarted.sent_frames = node.sent_bytes, node.sent_frames
        self.nodes[me.replica - 1] = self._by_address[me.peer] = restarted
        self._zones[me.peer] = me.zone
        self._flush(restarted)
        return restarted

    def join(self) -> MemberNode:
        """Start a new node that knows only the seeds."""
        member = _member(len(self.nodes), "")
        node = self._start(member, [], {})
        self.nodes.append(node)
        self._by_address[member.peer], self._zones[member.peer] = node, member.zone
        self._flush(node)
        return node

    def freeze(self, node: MemberNode) -> None:
        node.is_frozen = True

    def thaw(self, node: MemberNode, *, timer_first: bool) -> list[TableChange]:
        """Resume a frozen node. If ``timer_first``, its timers fire before it handles its backlog.

        Returns the changes to its member table that the timers alone caused.
        """
        node.is_frozen = False
        before = len(self.table_changes)
        if timer_first:
            node.handle_timer(self.now_ms)
            self._flush(node)
        timer_changes = self.table_changes[before:]
        backlog, node.backlog = node.backlog, []
        for sender, replica, data in backlog:
            node.receive(sender, replica, data, self.now_ms)
        self._flush(node)
        return timer_changes

    def leave(self, node: MemberNode) -> None:
        node.leave()
        self._flush(node)
        node.is_running = False

    def set_load(self, node: MemberNode, load: Load) -> None:
        table = node.membership.table
        table.set_local_load(replace(table.local_member, load=load))
        self._flush(node)

    def inject(self, source: Address, target: Address, data: bytes) -> None:
        """Send a frame in the name of ``source``, without counting it as that node's traffic."""
        self.network.send(source, target, data)

    # -- queries

    @property
    def running(self) -> list[MemberNode]:
        return [node for node in self.nodes if node.is_running]

    def all_alive(self) -> bool:
        """Return True if all running nodes see each other's current generation as alive."""
        subjects = [(node.replica, node.membership.table.local_member.generation) for node in self.running]
        return all(
            observer.sees_alive(replica, generation)
            for observer in self.running
            for replica, generation in subjects
            if replica != observer.replica
        )

    def all_see_state(self, replica: ReplicaId, state: MemberState) -> bool:
        return all(node.state_of(replica) is state for node in self.running if node.replica != replica)

    def all_agree(self) -> bool:
        """True if all tables are equal, record by record."""
        return len({node.membership.table.fingerprint for node in self.running}) == 1

    def sent_bytes(self) -> int:
        return sum(node.sent_bytes for node in self.nodes)

    def sent_frames(self) -> Counter[str]:
        return sum((node.sent_frames for node in self.nodes), Counter())

    def false_downs(self, since_ms: int = 0) -> list[TableChange]:
        return [
            change for change in self.table_changes if change.at_ms >= since_ms and not change.is_accurate
        ]

    def check(self) -> None:
        for node in self.running:
            node.check()

    # -- internals

    def _start(self, me: Member, rows: list[MemberRow], replica_ids: dict[Address, ReplicaId]) -> MemberNode:
        return MemberNode(
            me,
            rows,
            seeds=self._seeds,
            replica_ids=replica_ids,
            tuning=self.tuning,
            rng=Random(self.rng.getrandbits(64)),
            now_ms=self.now_ms,
        )

    def _flush(self, node: MemberNode) -> None:
        """Send a node's frames, record its table changes and set its timer. Called after every input."""
        for to, data in node.take_frames():
            self.frame_bytes_max = max(self.frame_bytes_max, len(data))
            self.sent_to[to] += len(data)
            if self._zones.get(to) == self._zones.get(node.address):
                self.network.send(node.address, to, data)
            else:
                self.cross_zone_bytes += len(data)
                self.scheduler.after(self._cross_zone_delay_us, partial(self.inject, node.address, to, data))
        for change in node.take_changes():
            self._record_change(node, change.kind, change.member)
        due_us = max(node.membership.next_deadline_ms() * MS, self.scheduler.now_us)
        if node.timer_us is None or due_us < node.timer_us:
            node.timer_us = due_us
            self.scheduler.at(due_us, partial(self._fire_timer, node, due_us))

    def _record_change(self, observer: MemberNode, kind: str, member: Member) -> None:
        subject = self.nodes[member.replica - 1] if member.replica <= len(self.nodes) else None
        is_responsive = subject is not None and subject.is_awake and not subject.is_leaving
        is_accurate = not (kind == "down" and is_responsive)
        self.table_changes.append(
            TableChange(self.now_ms, observer.replica, kind, member.replica, is_accurate)
        )

    def _fire_timer(self, node: MemberNode, due_us: int) -> None:
        if node.timer_us != due_us:
            return
        node.timer_us = None
        if node.is_awake:
            node.handle_timer(self.now_ms)
            self._flush(node)

    def _deliver(self, source: Address, target: Address, data: bytes) -> None:
        node, sender = self._by_address.get(target), self._by_address.get(source)
        if node is None or sender is None or not node.is_running:
            return
        if node.is_frozen:
            node.backlog.append((source, sender.replica, data))
            return
        node.receive(source, sender.replica, data, self.now_ms)
        self._flush(node)


def _member(index: int, zone: str) -> Member:
    return Member(
        replica=ReplicaId(index + 1),
        generation=Generation(1),
        version=1,
        name=f"node-{index}",
        peer=Address(f"10.0.{index >> 8}.{index & 255}:7001"),
        api=f"10.0.{index >> 8}.{index & 255}:7000",
        software="0.1.0",
        zone=zone,
    )
