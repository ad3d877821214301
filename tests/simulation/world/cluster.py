"""The simulator's driver: feeds inputs to replicas, performs their effects and notifies the checkers."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from itertools import combinations
from random import Random

from kvgossip.errors import StoreError
from kvgossip.lab.sim.hosts import EPOCH_MS
from kvgossip.lab.sim.scheduler import MS, SECOND, Scheduler
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.ids import Address, Key
from kvgossip.replica.interface.effects import Commit, Done, Event, MemberEvent, Notify, Now, Send, Visible
from kvgossip.replica.membership.local_cluster import META_CLUSTER
from kvgossip.replica.replica import Replica
from kvgossip.store.interface import CommitBatch
from kvgossip.store.memory import MemoryStore
from kvgossip.wire.codec import decode
from kvgossip.wire.handling import Lane
from kvgossip.wire.messages import RumorConfirmation
from tests.simulation.world.checker import BootstrapState, Checker, ClockSample, NodeState, Violation
from tests.simulation.world.connections import Connections
from tests.simulation.world.disk import SimDisk
from tests.simulation.world.fault import FaultCounts
from tests.simulation.world.frames import FrameContents, read_frame
from tests.simulation.world.history import History, is_non_register
from tests.simulation.world.members import Decider, Forgetting, Process
from tests.simulation.world.network import SimNetwork
from tests.simulation.world.node import Input, SimNode
from tests.simulation.world.oracle.disk_oracle import DiskOracle
from tests.simulation.world.oracle.disk_view import DiskView
from tests.simulation.world.registers import Register, as_register
from tests.simulation.world.requests import Requests
from tests.simulation.world.runtime import SimRuntime

ROWS_MAX = 100_000
"""A scan limit that is high enough to read a whole simulated disk at once."""
GRACE_US = 5 * SECOND
"""How long after a fault a node may still respond late. This exceeds the slowest sync."""
CLONE_EVENTS = ("copy-found", "writer-renewed")
"""Events by which a node reports that another uses the ID of its directory or of its writes."""
FAULT_ONLY_EVENTS = ("entry-refused", "frame-refused", "row-corrupt", "tree-mended")
"""Events that only an injected fault may cause. See ``Cluster.expected_events``."""
CLOCK_EVENTS = ("clock-wrong", "clock-right")
TIMERS_AT_ONCE_MAX = 100
"""A replica that asks for this many timers without any time passing is in a loop."""


class Trace:
    """A running hash of one line per event. Each line is also passed to ``write``, if given.

    Two runs are the same exactly if their hashes are. That is how a test finds code that iterates over a set
    of strings, whose order differs from process to process.
    """

    def __init__(self, write: Callable[[str], None] | None = None) -> None:
        self._write = write
        self._hash = blake2b(digest_size=16)

    def record(self, now_us: int, source: str, message: str, data: bytes = b"") -> None:
        """Record an event. ``data`` is hashed in full, but only its length is printed."""
        line = f"{now_us / 1_000_000:12.6f} {source} {message}"
        self._hash.update(line.encode())
        self._hash.update(data)
        if self._write is not None:
            self._write(f"{line} ({len(data)} bytes)" if data else line)

    def digest(self) -> str:
        return self._hash.hexdigest()


class Cluster:
    def __init__(
        self, scheduler: Scheduler, trace: Trace, injected: FaultCounts, network_rng: Random
    ) -> None:
        self.scheduler = scheduler
        self.trace = trace
        self.injected = injected
        self.network = SimNetwork(scheduler, network_rng, self.deliver, injected)
        self._skipped_ms = 0
        self.history = History(lambda: EPOCH_MS + self._skipped_ms + scheduler.now_us // MS)
        self.oracle = DiskOracle()
        self.checkers: list[Checker] = []
        self.nodes: list[SimNode] = []
        self.expected_events: Counter[tuple[str, str]] = Counter()
        """How many more times each (node, event) may be logged because of injected faults."""
        self.copied: set[str] = set()
        """Nodes whose directory was replaced by a copy, or copied for another node."""
        self.cluster_id_by_horizon: dict[int, str] = {}
        """The cluster in which each GC horizon first took effect, for the session clients."""
        self.partial_round_count = 0
        """The completed GC rounds that left a member out."""
        self.joins_split_clusters = False
        """If True, a simulated operator runs ``join`` whenever a node logs ``cluster-differs``."""
        self.reports_reconnections = True
        """If False, the replicas get no ``handle_reconnected``, and rely on their retransmission timers."""
        self.has_lost_disk = False
        self.runtime: SimRuntime | None = None
        self._by_address: dict[Address, SimNode] = {}
        self._connections = Connections(
            scheduler,
            feed=self.feed,
            log=lambda node, message: self.log(node, message),
            reports_reconnections=lambda: self.reports_reconnections,
        )
        self.requests = Requests(
            scheduler,
            self.history,
            self.oracle,
            self.checkers,
            feed=self.feed,
            log=self.log,
            is_isolated=self._is_isolated,
        )
        self._last_timer_us = 0
        self._same_instant_timer_count = 0
        self._broken_exchange_count = 0

    def make_disk(self, name: str, digest_seed: int, rng: Random, view: DiskView | None = None) -> SimDisk:
        """Create an empty disk for a new node. ``view`` is its initial content in the disk oracle."""
        self.oracle.add_node(name, view)
        on_durable = partial(self.record_durable, name)
        return SimDisk(MemoryStore(digest_seed), self.scheduler, rng, self.injected, on_durable)

    def add(self, node: SimNode) -> None:
        """Add a new node, without starting it."""
        self.nodes.append(node)
        self._by_address[node.address] = node
        if node.zone:
            self.network.zones[node.address] = self.oracle.zones[node.name] = node.zone

    def responsive_nodes(self) -> list[SimNode]:
        """Return the nodes that would handle a client's request at once."""
        return [node for node in self.nodes if node.takes_clients and node.is_started and not node.is_frozen]

    def up_nodes(self) -> list[SimNode]:
        return [node for node in self.nodes if node.is_up]

    def node_at(self, address: Address) -> SimNode | None:
        """Return the node that listens at ``address``, or would if it were running."""
        return self._by_address.get(address)

    def move(self, node: SimNode, address: Address) -> None:
        """Change the address of a node that is down. A node that had it must be down too, and swaps."""
        owner = self.node_at(address)
        assert not node.is_up
        if owner is not None:
            assert not owner.is_up
            owner.address = node.address
        node.address = address
        self._by_address = {each.address: each for each in self.nodes}

    def add_runtime(self, rng: Random) -> SimRuntime:
        """Do the runtime's own work for all nodes, and sample their member tables. No node may be up yet."""
        assert not self.up_nodes()
        self.runtime = SimRuntime(self.scheduler, rng, feed=self.feed, dial=self._dial)
        self._sample_every_second()
        return self.runtime

    def skip_time(self, duration_ms: int) -> None:
        """Advance the true time and all wall clocks in one step, while the monotonic clocks stand still."""
        while self.network.in_flight_count:  # a ping would seem to come from a wrong clock
            self.scheduler.run_until(self.scheduler.now_us + MS)
        self.trace.record(self.scheduler.now_us, "world", f"{duration_ms} ms pass")
        self._sample_members()  # or a member that has just left would seem to have run all that time
        self._skipped_ms += duration_ms
        for node in self.nodes:
            node.clock.wall_offset_ms += duration_ms

    # -- starts, crashes, frozen nodes

    def start(self, node: SimNode) -> None:
        if node.is_up:
            return
        self.log(node, f"start {node.start_count + 1}")
        if node.start_count:
            rows, clock = self._read_disk(node)
            for checker in self.checkers:
                checker.on_restarted(node.name, rows, clock)
        for checker in self.checkers:
            checker.on_started(node.name)
        is_new = node.disk.store.get_meta(META_CLUSTER) is None
        if node.disk.has_lost_rows or (is_new and node.awaits_silent_seeds):
            node.lacks_data = True
            for checker in self.checkers:
                checker.on_started_without_data(node.name)
        replica = node.open(self.scheduler.now_us)
        self._perform_effects(node, replica)

    def crash(self, node: SimNode, *, is_power_loss: bool) -> None:
        """Kill the node. A power loss may also destroy a batch that was written but not yet synced."""
        if not node.is_up:
            return
        self.log(node, "power loss" if is_power_loss else "crash")
        self._broken_exchange_count += _broken_exchanges(node)
        self.requests.drop_tickets(node)
        for operation in node.crash(is_power_loss=is_power_loss):
            self.requests.abandon(operation)

    def freeze(self, node: SimNode) -> None:
        """Pause the process, as SIGSTOP would. Its inputs are queued until ``thaw``."""
        self.log(node, "freeze")
        node.is_frozen = True

    def thaw(self, node: SimNode) -> None:
        if not node.is_frozen:
            return
        self.log(node, f"thaw, {len(node.backlog)} inputs behind")
        node.is_frozen = False
        backlog, node.backlog = node.backlog, []
        for action in backlog:
            self.feed(node, action)
        if node.replica is not None:
            self._perform_effects(node, node.replica)

    def excuse(self, node: SimNode, duration_us: int) -> None:
        until_us = self.scheduler.now_us + duration_us + GRACE_US
        node.excused_until_us = max(node.excused_until_us, until_us)
        for operation in node.pending.values():
            operation.is_excused = True

    def _is_isolated(self, node: SimNode) -> bool:
        """Return True if ``node`` is partitioned from every other running node, in both directions."""
        is_blocked = self.network.is_blocked
        peers = [other.address for other in self.up_nodes() if other is not node]
        return all(is_blocked(node.address, peer) and is_blocked(peer, node.address) for peer in peers)

    # -- inputs and effects

    def feed(self, node: SimNode, action: Input, decider: Decider = Decider.PEER) -> None:
        """Apply an input to a replica and perform its effects.

        The input is dropped if the node is down, and queued if it is frozen. ``decider`` is responsible
        if the input makes the node forget a member.
        """
        if node.replica is None:
            return
        if node.is_frozen:
            node.backlog.append(action)
            return
        action(node.replica, node.now(self.scheduler.now_us))
        self._perform_effects(node, node.replica, decider)

    def _perform_effects(self, node: SimNode, replica: Replica, decider: Decider = Decider.PEER) -> None:
        # The writer ID, under which the node issues dots, can change while the node runs.
        self.oracle.record_writer(replica.group_commit.writer.id, node.name)
        for effect in replica.take_effects():
            match effect:
                case Send():
                    self._send(node, effect)
                case Commit():
                    self._commit(node, effect.batch)
                case Done():
                    self.requests.handle_done(node, effect)
                case Notify(Visible() as visible):
                    for key, dots in visible.dots.items():
                        self._handle_visible(node, replica, key, dots)
                case Notify(Event() as event):
                    self._handle_event(node, event, decider)
        if replica.horizon_state.effective.id not in self.cluster_id_by_horizon:
            self._record_new_horizon(node, replica)
        self._report_bootstrap_state(node, replica)
        self._set_timer(node, replica)
        if replica.can_ingest_snapshot and not node.tickets and node.replica is replica:
            self.log(node, "ingest a snapshot")
            node.disk.store.on_ingest = node.disk.accept_snapshot
            self.feed(node, lambda replica, now: self._ingest_snapshot(node, replica, now))

    def _record_new_horizon(self, node: SimNode, replica: Replica) -> None:
        horizon_id = replica.horizon_state.effective.id
        self.cluster_id_by_horizon[horizon_id] = replica.status().cluster_id
        self.partial_round_count += horizon_id == replica.gc_coordinator.partial_horizon_id
        if self.oracle.gc_log.protects_all_nodes and horizon_id != INITIAL_HORIZON.id:
            members = replica.members(node.now(self.scheduler.now_us))
            member_count = sum(view.state not in ("left", "forgotten") for view in members)
            self.oracle.gc_log.protects_all_nodes = member_count == len(self.nodes)

    def _ingest_snapshot(self, node: SimNode, replica: Replica, now: Now) -> None:
        broken_count = _broken_exchanges(node)
        if replica.can_ingest_snapshot and replica.ingest_snapshot(now):
            node.is_started = False
            self._broken_exchange_count += broken_count

    def _report_bootstrap_state(self, node: SimNode, replica: Replica) -> None:
        """``on_serving`` is called both when a node stops making clients wait and when it is complete."""
        was_bootstrapping, node.is_bootstrapping = node.is_bootstrapping, replica.bootstrap.is_unready
        has_stopped_waiting = was_bootstrapping and not node.is_bootstrapping
        previous, is_incomplete = node.bootstrap_state, replica.bootstrap.is_incomplete
        fields = (
            replica.peers.local_cluster.identity.id,
            replica.peers.local_cluster.has_joined_since_startup,
            is_incomplete,
        )
        if fields != previous:
            state = node.bootstrap_state = BootstrapState(*fields)
            for checker in self.checkers:
                checker.on_bootstrap_state(node.name, state)
        has_become_complete = previous is not None and previous.is_incomplete and not is_incomplete
        if has_stopped_waiting or has_become_complete:
            known = self._known_to(node, replica)
            for checker in self.checkers:
                checker.on_serving(node.name, known)
        if node.lacks_data and node.is_started and not (node.is_bootstrapping or is_incomplete):
            node.lacks_data = False
            contacts = self._contacts_of(node, replica)
            for checker in self.checkers:
                checker.on_reporting_absence(node.name, contacts)

    def _contacts_of(self, node: SimNode, replica: Replica) -> set[str]:
        views = replica.members(node.now(self.scheduler.now_us))
        members = {view.member.name for view in views if view.state not in ("left", "forgotten")}
        seeds = () if node.scans_local_ports else node.seeds
        return members | {self._by_address[seed].name for seed in seeds if seed in self._by_address}

    def _known_to(self, node: SimNode, replica: Replica) -> set[str]:
        members = {view.member.name for view in replica.members(node.now(self.scheduler.now_us))}
        return members | {self._by_address[seed].name for seed in node.seeds if seed in self._by_address}

    def _handle_event(self, node: SimNode, event: Event, decider: Decider) -> None:
        self.log(node, f"event {event.name} {event.fields}")
        name = event.name
        if name in CLONE_EVENTS and node.name not in self.copied:
            raise Violation("Invariants", f"{node.name} is not a copy, but logs {name}: {event.fields}")
        if name in FAULT_ONLY_EVENTS:
            self.expected_events[node.name, name] -= 1
            if self.expected_events[node.name, name] < 0:
                raise Violation("Invariants", f"{node.name}: {name} {event.fields}")
        for checker in self.checkers:
            checker.on_event(node.name, event)
        if isinstance(event, MemberEvent) and name == "member-forgotten":
            forgetting = Forgetting(self.read_process(node), event.member, event.standing, decider)
            for checker in self.checkers:
                checker.on_member_forgotten(forgetting)
        if name in CLOCK_EVENTS:
            self.check_clocks()
        if name == "cluster-differs" and self.joins_split_clusters:
            self.join_clusters(node, Address(str(event.fields["peer"])))

    def join_clusters(self, node: SimNode, address: Address) -> None:
        """Merge the two halves of a cluster that has split, as ``kvgossip join`` does."""
        if {node.name, self._by_address[address].name}.isdisjoint(self.oracle.foreign.nodes):
            self.log(node, f"join {address}")
            self.scheduler.after(0, partial(self.feed, node, lambda replica, now: replica.join(address, now)))

    def _handle_visible(self, node: SimNode, replica: Replica, key: Key, dots: tuple[Dot, ...]) -> None:
        """Check a key that has just changed as if a client had read it at the earliest possible moment."""
        self.log(node, f"shows {key!r} {' '.join(map(str, dots))}")
        if is_non_register(key):
            return
        entry = replica.rows.get(key)
        for checker in self.checkers:
            checker.on_read(node.name, key, None if entry is None else as_register(entry))

    def _commit(self, node: SimNode, batch: CommitBatch) -> None:
        self.log(node, f"commit {len(batch.changes)} rows")
        node.disk.commit(batch, partial(self._finish_commit, node, node.start_count, batch))
        if node.on_next_commit is not None:
            action, node.on_next_commit = node.on_next_commit, None
            action()

    def record_durable(self, node_name: str, batch: CommitBatch) -> None:
        self.trace.record(self.scheduler.now_us, node_name, f"durable {len(batch.changes)} rows")
        durable = self.oracle.apply(node_name, batch)
        for checker in self.checkers:
            checker.on_durable(durable)

    def _finish_commit(
        self, node: SimNode, start_count: int, batch: CommitBatch, error: StoreError | None
    ) -> None:
        # Ignore the outcome of a commit that began before the node's last restart.
        if node.start_count != start_count:
            return
        if error is None:
            if self.runtime is not None and not node.is_started:
                self.runtime.handle_started(node)
            node.is_started = True
            self.feed(node, lambda replica, now: replica.handle_committed(batch, now))
        else:
            self.log(node, f"commit failed: {type(error).__name__}")
            self.feed(node, lambda replica, now: replica.handle_commit_failed(batch, error, now))

    def _set_timer(self, node: SimNode, replica: Replica) -> None:
        """Schedule a timer for the replica's next deadline, unless the current timer fires no later.

        ``deadline_ms`` is on the node's drifting monotonic clock, and ``timer_us`` is in simulated time. A
        timer that fires before the deadline only sets the next timer.
        """
        node.deadline_ms = replica.next_deadline_ms()
        if node.deadline_ms is None:
            return
        time_us = max(node.clock.simulated_time_us(node.deadline_ms), self.scheduler.now_us)
        if node.timer_us is None or time_us < node.timer_us:
            node.timer_us = time_us
            self.scheduler.at(time_us, partial(self._fire_timer, node, time_us))

    def _fire_timer(self, node: SimNode, time_us: int) -> None:
        # Scheduled events cannot be canceled, so a timer that has been replaced still fires.
        if node.timer_us != time_us:
            return
        node.timer_us = None
        if node.replica is None or node.is_frozen:
            return
        now = node.now(time_us)
        if node.deadline_ms is None or node.deadline_ms > now.monotonic_ms:
            self._set_timer(node, node.replica)
            return
        self._guard_against_loops(node)
        node.replica.handle_timer(now)
        self._perform_effects(node, node.replica, Decider.TIMER)

    def _guard_against_loops(self, node: SimNode) -> None:
        if self._last_timer_us == self.scheduler.now_us:
            self._same_instant_timer_count += 1
        else:
            self._last_timer_us = self.scheduler.now_us
            self._same_instant_timer_count = 0
        if self._same_instant_timer_count > TIMERS_AT_ONCE_MAX:
            raise Violation("Invariants", f"the timer of {node.name} fires repeatedly without time advancing")

    # -- frames

    def _send(self, node: SimNode, send: Send) -> None:
        # Decoding is slow, and most experiments and scenarios have no checker that needs it.
        is_needed = any(checker.reads_frames for checker in self.checkers)
        contents = read_frame(self.oracle, send.data) if is_needed else FrameContents("a frame")
        self.trace.record(self.scheduler.now_us, node.name, f"send {contents.name} to {send.to}", send.data)
        connected = self._connections.peer_at(node, send.to)
        receiver = connected or self.node_at(send.to)
        if self.runtime is not None:
            self.runtime.handle_sent(node, send.to, is_connected=connected is not None)
            receiver = None if send.to == node.advertised else receiver  # the transport drops such frames
        if receiver is None:
            self._connections.refuse(node, send.to, None)
            return
        addressee = (
            receiver if contents.forwarded_to is None else self.node_at(contents.forwarded_to) or receiver
        )
        for checker in self.checkers:
            checker.on_sent(node.name, contents, addressee.name)
        source, target, is_write = node.address, receiver.address, send.lane is Lane.WRITES
        if not self.network.send(source, target, send.data, is_bulk=send.is_bulk, is_write=is_write):
            self._connections.time_out(node, receiver)

    def _dial(self, node: SimNode, address: Address) -> None:
        """Connect to the node at ``address`` without a frame, if it is reachable and not connected."""
        peer = self.node_at(address)
        if peer is None or address == node.advertised or self._connections.peer_at(node, address):
            return
        if peer.is_started and self._can_reach(node, peer):
            self._connections.open(node, peer)

    def redial_lost_connections(self) -> None:
        """Do what the transport does within a second of a heal. Otherwise only a frame opens a connection."""
        for first, second in combinations(self.up_nodes(), 2):
            if self._connections.was_lost(first, second):
                self._dial(first, second.advertised)

    def _can_reach(self, first: SimNode, second: SimNode) -> bool:
        is_blocked = self.network.is_blocked
        return not is_blocked(first.address, second.address) and not is_blocked(second.address, first.address)

    def connect(self, first: SimNode, second: SimNode) -> None:
        """Connect two nodes before a frame needs it, as if both had been given the other's address."""
        self._connections.open(first, second)

    def deliver(self, source: Address, target: Address, data: bytes) -> None:
        """Pass a frame that has arrived to ``target``, opening a connection first if necessary."""
        sender, receiver = self.node_at(source), self.node_at(target)
        if sender is None or receiver is None:
            return  # it has moved since
        if not (receiver.is_up if self.runtime is None else receiver.is_started):
            self._connections.refuse(sender, receiver.advertised, receiver)
            return
        if not self._connections.is_open(sender, receiver):
            if not sender.is_up:
                return  # the sender has crashed, and its connection is closed
            if not self._connections.open(sender, receiver):
                return
        self.trace.record(self.scheduler.now_us, receiver.name, f"receive from {sender.name}", data)
        self.feed(receiver, partial(self._receive, sender, receiver, data))

    def _receive(self, sender: SimNode, receiver: SimNode, data: bytes, replica: Replica, now: Now) -> None:
        """Apply a frame, and tell the checkers if it made the replica skip forwarding any rumors."""
        suppressed_count = replica.disseminator.suppressed_count
        replica.receive(sender.advertised, data, now)
        if replica.disseminator.suppressed_count > suppressed_count:
            push = decode(data)
            views = [view for view in replica.members(now) if view.member.zone == receiver.zone]
            peers = (self.node_at(view.member.peer) for view in views if view.state == "alive")
            live = {peer.name for peer in peers if peer is not None}
            assert isinstance(push, RumorConfirmation)
            for checker in self.checkers:
                checker.on_batches_confirmed(receiver.name, sender.name, push.ids, live)

    # -- inspection

    @property
    def broken_exchange_count(self) -> int:
        """The number of aborted anti-entropy exchanges on all nodes, including before restarts."""
        return self._broken_exchange_count + sum(map(_broken_exchanges, self.nodes))

    def states(self) -> list[NodeState]:
        return [node.read_state(self.history.all_keys()) for node in self.up_nodes()]

    def read_process(self, node: SimNode) -> Process:
        others = (other for other in self.nodes if other.is_started and other is not node)
        reachable = frozenset(other.replica_id for other in others if self._can_reach(node, other))
        return node.read_process(self.scheduler.now_us, reachable, self._connections.refused_us(node) // MS)

    def _sample_every_second(self) -> None:
        self.scheduler.after(SECOND, self._sample_every_second)
        self._sample_members()

    def _sample_members(self) -> None:
        processes = [self.read_process(node) for node in self.nodes if node.is_started]
        for checker in self.checkers:
            checker.on_members_sampled(processes, self.scheduler.now_us // MS)

    def clock_samples(self) -> list[ClockSample]:
        return [node.sample_clock(self.scheduler.now_us) for node in self.up_nodes()]

    def check_invariants(self) -> None:
        """Check the invariants of all replicas, stores and wall clocks. This scans every store."""
        self.check_components()
        for node in self.up_nodes():
            node.disk.store.check_invariants()
        self.check_clocks()

    def check_components(self) -> None:
        """Check only the in-memory invariants of the replicas, which is cheap."""
        for node in self.up_nodes():
            node.running.check_invariants()

    def check_clocks(self) -> None:
        """Pass a sample of all wall clocks to the checkers. Call this after changing any clock."""
        samples = self.clock_samples()
        for checker in self.checkers:
            checker.on_clocks_sampled(samples)

    def _read_disk(self, node: SimNode) -> tuple[dict[Key, Register], NodeClock]:
        store = node.disk.store
        rows = store.scan(Key(b""), None, rows_max=ROWS_MAX, bytes_max=1 << 30)
        registers = [row for row in rows if not is_non_register(row.key)]
        return {row.key: self.oracle.decode(row.key, row.data) for row in registers}, node.stored_node_clock()

    def log(self, node: SimNode, message: str) -> None:
        self.trace.record(self.scheduler.now_us, node.name, message)


def _broken_exchanges(node: SimNode) -> int:
    return 0 if node.replica is None else node.replica.status().counters["exchanges_broken"]
