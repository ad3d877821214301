"""Random histories in which several nodes miss different GC horizons, and then catch up with each other.

Every seed of ``simulation check`` ends with one, in a cluster of its own. A history has three phases:

1. The nodes depart one after another. Each stops gracefully, or crashes with a write that only it has and is
   forgotten. In between, the others write, delete and collect keys of all types.
2. They return, sometimes with a new, empty node, over links that are slow or down. During the catch-up,
   links change, clients write, and nodes are killed or cut off after a random commit. A node may forget the
   others and collect on its own. A link often stalls during a clock swap, while another comes up.
3. All nodes run and are connected, and must converge without a tombstone.

The histories have no wrong clocks, failing disks or backups.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import combinations
from random import Random

from kvgossip.config import Tuning
from kvgossip.lab.sim.scheduler import MS, Action
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Key, Kind, ReplicaId, make_key
from kvgossip.wire.codec import decode
from kvgossip.wire.messages import Chunk, ClockShare, ClockShared, Fetched, SnapshotBlock
from tests.simulation.checkers.convergence import Convergence
from tests.simulation.checkers.counter_semantics import ChangesAddUp
from tests.simulation.checkers.deletes import LiveValuesStay, NoResurrection
from tests.simulation.checkers.node_clock import NodeClockIsHonest
from tests.simulation.clients.counter_clients import COUNTER_KEYS, FIELDS, MEMBERS, submit_recorded
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.faults import HOUR_MS, make_operator
from tests.simulation.scenarios.replication import LARGE_BYTES
from tests.simulation.swim.experiments import Metrics
from tests.simulation.world.checker import Violation
from tests.simulation.world.cluster import Trace
from tests.simulation.world.history import Op, is_non_register
from tests.simulation.world.network import ZONES, WanLink
from tests.simulation.world.node import SimNode
from tests.simulation.world.oracle.disk_view import writes_in

TUNING = Tuning(frontier_interval_ms=2_000, expired_kept_ms=1_000)
CHECKERS = (Convergence, NoResurrection, LiveValuesStay, NodeClockIsHonest, ChangesAddUp)
NODE_COUNTS = (3, 4, 4, 5, 5)
LINK_DELAYS_MS = (0, 0, 5, 30, 150)
SYNC_MS_MAX = (3, 3, 30, 150)
TTLS_MS = (0, 0, 0, 0, 3_000, 15_000, HOUR_MS)
"""Most values have no TTL. The others expire before the nodes return, at about that time, or never."""
WAN_LINK = WanLink(5 * MS, 12_500_000)
STEP_MS = 100
STEP_MS_MAX = 30_000
"""How long to wait for a collection, or for a member to be declared down."""
SETTLE_MS_MAX = 120_000

COUNTS = (
    "missed_horizons",
    "new_nodes",
    "zones",
    "forgotten",
    "rewrites",
    "stale_ttls",
    "stale_large_values",
    "kills",
    "stalls",
    "chunks",
    "deltas",
    "snapshots",
)
"""The metrics of a history. ``missed_horizons`` counts the different outdated horizons with which nodes
return, ``stale_*`` the deleted values that they bring, and the last five the events of the catch-up."""


def run(seed: int, trace: Trace | None = None) -> Metrics:
    """Run one history, and return how often each of ``COUNTS`` occurred. Raises ``Violation``."""
    history = _History(seed, trace)
    history.depart()
    history.come_back()
    history.settle()
    return {name: history.counts[name] for name in COUNTS}


class _History:
    def __init__(self, seed: int, trace: Trace | None) -> None:
        self.counts: Counter[str] = Counter()
        self._rng = rng = Random(f"missed horizons {seed}")
        count = rng.choice(NODE_COUNTS)
        has_new_node = count > 3 and rng.random() < 0.4
        self._zones = rng.choices(ZONES[:2], k=count) if rng.random() < 0.25 else [""] * count
        self._harness = Harness(
            count - has_new_node,
            seed,
            TUNING,
            zones=self._zones,
            wan_link=WAN_LINK,
            checkers=CHECKERS,
            warmup_ms=1_000,
            snapshot_rows_min=rng.choice((0, 1)),
            delta_dots_min=rng.choice((2, 2, 1_000)),
            trace=trace,
        )
        self._cluster, self._nodes = self._harness.cluster, self._harness.nodes
        self._cluster.joins_split_clusters = True
        self._operator = make_operator(self._harness)
        self._clients = _Clients(self._harness, rng, self.counts)
        self._links = _Links(self._harness, rng, self.counts)
        self._is_settling = False

    def depart(self) -> None:
        rng, clients = self._rng, self._clients
        present = rng.sample(self._nodes, len(self._nodes))
        survivor_count = rng.choice((1, 1, 1, 2)) if len(present) > 3 else 1
        while len(present) > survivor_count:
            for _ in range(rng.randrange(2, 5)):
                clients.put(rng.choice(present))
            self._harness.run(300)
            if rng.random() < 0.3:  # a horizon that has the writes, but not their deletes
                clients.delete(rng.choice(present))
                self._wait_for_collection()
            self._remove(present.pop(), present[0])
            if len(present) == survivor_count or rng.random() < 0.8:
                for _ in range(rng.randrange(1, 4)):
                    clients.delete(rng.choice(present))
                self._wait_for_collection()

    def come_back(self) -> None:
        rng, harness = self._rng, self._harness
        self._count_stale_state()
        if len(self._nodes) < len(self._zones):
            harness.add_node(len(self._nodes), [], self._zones[-1])
            self.counts["new_nodes"] += 1
        self._links.shuffle(rng.choice((0.3, 0.5, 0.7, 1)))
        self._links.watch_catch_up(stall_share=rng.choice((0, 0.5, 1, 1)))
        harness.network.quality.loss = rng.choice((0, 0, 0.15))
        for node in self._nodes:
            node.seeds = tuple(other.address for other in self._nodes if other is not node)
            node.disk.sync_us = (100, rng.choice(SYNC_MS_MAX) * MS)
            if rng.random() < 0.5:
                self._fail_after_commits(node, rng.randrange(2, 9))
        is_together = rng.random() < 0.5
        for node in rng.sample(self._nodes, len(self._nodes)):
            harness.run(0 if is_together else rng.choice((0, 50, 300, 2_000)))
            self._cluster.start(node)
        for _ in range(rng.randrange(1, 8)):
            harness.run(rng.choice((20, 100, 400, 1_000, 3_000)))
            self._disturb(rng.choice(self._nodes))

    def settle(self) -> None:
        self._is_settling = True
        self._harness.network.quality.loss = 0
        self._links.heal()
        for node in self._nodes:
            self._cluster.start(node)
        if self._wait(lambda: self._harness.all_alive() and self._is_collected(), SETTLE_MS_MAX):
            self._harness.run_and_check(0)
            return
        statuses = {node.name: node.running.gc_coordinator.status() for node in self._nodes}
        raise Violation("Convergence", f"the nodes did not catch up and collect all tombstones: {statuses}")

    # -- faults

    def _remove(self, node: SimNode, survivor: SimNode) -> None:
        if self._rng.random() < 0.65:
            self._operator.leave(node, lambda: None, will_return=True)
            if not self._wait(lambda: not node.is_up):
                raise Violation("LeavingHandsOver", f"{node.name} did not stop")
            return
        self._links.isolate(node)
        self._clients.put(node)
        self._harness.run(STEP_MS)
        self._cluster.crash(node, is_power_loss=False)
        self._forget(survivor, [node])

    def _forget(self, node: SimNode, absent: list[SimNode]) -> None:
        """Remove the ``absent`` members through ``node``, as soon as it has declared them down."""

        def forget_those_down() -> bool:
            if not node.is_up:
                return True
            down, awaited = self._members(node, "down"), self._members(node, "alive", "suspect")
            for other in absent:
                if other.name in down:
                    self.counts["forgotten"] += self._operator.forget(node, down[other.name])
            return not any(other.name in awaited for other in absent)

        self._wait(forget_those_down)

    def _disturb(self, node: SimNode) -> None:
        rng = self._rng
        match rng.choice(("links", "links", "links", "fail", "restart", "put", "delete", "secede")):
            case "links":
                self._links.shuffle(rng.choice((0.3, 0.5, 0.8)))
            case "fail":
                self._fail_after_commits(node, rng.randrange(1, 5))
            case "restart":
                self._restart(node)
            case "put":
                self._clients.put(node)
            case "delete":
                self._clients.delete(node)
            case "secede" if rng.random() < 0.5:
                self._links.isolate(node)
                self._forget(node, [other for other in self._nodes if other is not node])
                self._clients.delete(node)
                self._harness.run(3 * TUNING.frontier_interval_ms)
                self._links.shuffle(0.5)

    def _fail_after_commits(self, node: SimNode, count: int) -> None:
        """Kill the node, or swap its working and broken links, at about the end of its ``count``th commit."""

        def fail() -> None:
            if not self._is_settling:
                self._rng.choice((self._restart, self._links.invert))(node)

        def on_commit() -> None:
            if count > 1:
                self._fail_after_commits(node, count - 1)
            else:
                self._harness.scheduler.after(self._rng.randrange(2 * node.disk.sync_us[1]), fail)

        node.on_next_commit = on_commit

    def _restart(self, node: SimNode) -> None:
        self.counts["kills"] += node.is_up and node.running.gc_coordinator.status().is_behind
        self._cluster.crash(node, is_power_loss=self._rng.random() < 0.5)
        self._harness.scheduler.after(self._rng.choice((10, 300)) * MS, partial(self._cluster.start, node))

    # -- observation

    def _wait(self, is_done: Callable[[], bool], limit_ms: int = STEP_MS_MAX) -> bool:
        return self._harness.wait(is_done, limit_ms, STEP_MS) is not None

    def _wait_for_collection(self) -> None:
        self._harness.run(STEP_MS)
        self._wait(self._is_collected)

    def _is_collected(self) -> bool:
        """Return True if the running nodes have the same rows, clock and horizon, and no tombstones."""
        self._cluster.check_components()
        replicas = [node.running for node in self._cluster.up_nodes()]
        if any(
            replica.gc_coordinator.status().tombstone_count or replica.gc_coordinator.status().is_behind
            for replica in replicas
        ):
            return False
        states = [
            (replica.status().root, replica.group_commit.committed_clock, replica.horizon_state.effective.id)
            for replica in replicas
        ]
        return all(state == states[0] for state in states)

    def _members(self, node: SimNode, *states: str) -> dict[str, ReplicaId]:
        views = node.running.members(node.now(self._harness.scheduler.now_us))
        return {view.member.name: view.member.replica for view in views if view.state in states}

    def _count_stale_state(self) -> None:
        disks = self._cluster.oracle.disks
        current = disks[self._cluster.up_nodes()[0].name]
        absent = [disks[node.name] for node in self._nodes if not node.is_up]
        self.counts["missed_horizons"] = len({d.gc_horizon.id for d in absent} - {current.gc_horizon.id})
        self.counts["zones"] = len(set(self._zones) - {""})
        for disk in absent:
            for key in disk.rows.keys() - current.rows.keys():
                for write in writes_in(key, disk.rows[key]):
                    if write.value is not None and current.clock.covers(write.dot):
                        self.counts["stale_ttls"] += write.value.expires_ms > 0
                        self.counts["stale_large_values"] += len(write.value.body) >= LARGE_BYTES


class _Clients:
    """Writes and deletes keys of all types, without waiting for the responses."""

    def __init__(self, harness: Harness, rng: Random, counts: Counter[str]) -> None:
        self._cluster, self._rng, self._counts = harness.cluster, rng, counts
        self._written: list[Key] = []
        self._undeleted: list[Key] = []

    def put(self, node: SimNode) -> None:
        if not _is_serving(node):
            return
        rng, name = self._rng, b"k%d" % len(self._written)
        if self._written and rng.random() < 0.2:
            key = rng.choice(self._written)
        elif rng.random() < 0.25:
            key = rng.choice((*COUNTER_KEYS, *MEMBERS, *FIELDS))
        else:
            key = make_key(rng.choice((Kind.KV, Kind.KV, Kind.KV, Kind.MV)), name)
        self._counts["rewrites"] += key in self._written
        self._written.append(key)
        self._undeleted.append(key)
        if key in MEMBERS:
            self._submit(node, key, Op.PUT, 0)
        elif is_non_register(key):
            self._submit(node, key, Op.INCREMENT, rng.randint(1, 10**6))
        else:
            ttl_ms, size = rng.choice(TTLS_MS), LARGE_BYTES if rng.random() < 0.15 else 0
            value = Value(
                name.ljust(size, b"."), expires_ms=ttl_ms and self._cluster.history.wall_ms() + ttl_ms
            )
            self._cluster.requests.write(node, key, value, None, lambda _: None)

    def delete(self, node: SimNode) -> None:
        """Delete a key, usually the latest, which the fewest nodes have."""
        if not self._undeleted or not _is_serving(node):
            return
        key = self._undeleted.pop(self._rng.choice((-1, -1, self._rng.randrange(len(self._undeleted)))))
        if is_non_register(key):
            self._submit(node, key, Op.DELETE, 0)
        else:
            self._cluster.requests.write(node, key, None, None, lambda _: None)

    def _submit(self, node: SimNode, key: Key, op: Op, value: int) -> None:
        self._cluster.feed(node, partial(submit_recorded, self._cluster, node, key, op, value))


def _is_serving(node: SimNode) -> bool:
    return node.is_started and not node.is_bootstrapping


class _Links:
    """Cuts, repairs and delays the link of each pair of nodes."""

    def __init__(self, harness: Harness, rng: Random, counts: Counter[str]) -> None:
        self._harness, self._rng, self._counts = harness, rng, counts
        self._repairs: dict[tuple[SimNode, SimNode], Action] = {}
        """The links that are down, each with the action that repairs it."""

    def shuffle(self, working_share: float) -> None:
        delays_us = self._harness.network.link_delays_us
        for first, second in combinations(self._harness.nodes, 2):
            self._set((first, second), is_working=self._rng.random() < working_share)
            delay_us = self._rng.choice(LINK_DELAYS_MS) * MS
            delays_us[first.address, second.address] = delays_us[second.address, first.address] = delay_us

    def isolate(self, node: SimNode) -> None:
        for pair in self._pairs_of(node):
            self._set(pair, is_working=False)

    def invert(self, node: SimNode) -> None:
        for pair in self._pairs_of(node):
            self._set(pair, is_working=pair in self._repairs)

    def heal(self) -> None:
        for pair in list(self._repairs):
            self._set(pair, is_working=True)

    def watch_catch_up(self, stall_share: float) -> None:
        """From now on, count the transfers, and stall the given share of the clock swaps."""

        def intercept(source: Address, target: Address, data: bytes) -> bytes:
            message = decode(data)
            self._counts["chunks"] += isinstance(message, Chunk)
            self._counts["deltas"] += isinstance(message, Fetched) and bool(message.delta_after)
            self._counts["snapshots"] += isinstance(message, SnapshotBlock)
            if isinstance(message, ClockShare | ClockShared) and self._rng.random() < stall_share:
                self._stall(source, target)
            return data

        self._harness.network.intercept = intercept

    def _stall(self, source: Address, target: Address) -> None:
        """Hold up a link, and repair another link of either node, over which old writes may arrive."""
        self._counts["stalls"] += 1
        self._harness.network.stall((source, target), self._rng.randrange(100, 900) * MS)
        address = self._rng.choice((source, target))
        if broken := [pair for pair in self._repairs if address in (pair[0].address, pair[1].address)]:
            self._set(self._rng.choice(broken), is_working=True)

    def _pairs_of(self, node: SimNode) -> list[tuple[SimNode, SimNode]]:
        return [pair for pair in combinations(self._harness.nodes, 2) if node in pair]

    def _set(self, pair: tuple[SimNode, SimNode], *, is_working: bool) -> None:
        if is_working == (pair not in self._repairs):
            return
        self._harness.cluster.log(pair[0], f"link to {pair[1].name} is {'up' if is_working else 'down'}")
        if is_working:
            self._repairs.pop(pair)()
        else:
            self._repairs[pair] = self._harness.partition([pair[0]], [pair[1]])
