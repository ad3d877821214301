"""The hosts of a cluster with a runtime, and the ordinary things that an operator does with them.

An action that does not apply, such as stopping a node that is down, does nothing and returns False. A plan
(``operator_plan.py``) therefore stays valid when steps are removed from it.
"""

from collections.abc import Sequence
from enum import Enum
from random import Random

from kvgossip.config import Tuning
from kvgossip.lab.sim.hosts import address_of
from kvgossip.lab.sim.scheduler import MS, Action
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Key, Kind, make_key
from kvgossip.model.member import EPHEMERAL_TAG
from tests.simulation.experiments.harness import Harness
from tests.simulation.faults.operator import Operator
from tests.simulation.world.checker import Checker, Violation
from tests.simulation.world.cluster import Trace
from tests.simulation.world.node import SimNode

TUNING = Tuning(frontier_interval_ms=10_000, expired_kept_ms=5_000)
"""The defaults, except that garbage is collected sooner."""
TTL_MS = 10_000
HOUR_MS = 3_600_000
STEP_MS_MAX = 30_000
"""The time limit for a node to start or to stop."""
VACANT_PORT_COUNT = 2


class Storage(Enum):
    DURABLE = "durable"
    MEMORY = "memory"
    EPHEMERAL = "ephemeral"
    """In memory, and tagged so that its peers forget it soon."""


class Seeds(Enum):
    """Which addresses all nodes have as their seeds."""

    ALL = "all"
    FIRST = "first"
    NONE = "none"
    """An empty node gets a ``join`` instead."""
    LOCAL_PORTS = "ports"
    """The discovery ports of embedded nodes: all addresses, and some at which no node ever runs."""


class Deployment:
    def __init__(
        self,
        seed: int,
        storages: Sequence[Storage],
        seeds: Seeds,
        checkers: Sequence[type[Checker]],
        trace: Trace | None = None,
    ) -> None:
        """Create one node for each of ``storages``, without starting it."""
        self.harness = harness = Harness(0, seed, TUNING, checkers=checkers, warmup_ms=0, trace=trace)
        self.cluster, self.nodes = harness.cluster, harness.nodes
        self.runtime = self.cluster.add_runtime(Random(f"runtime {seed}"))
        self._operator = Operator(
            self.cluster, lambda view: harness.make_node(len(self.nodes), (), view=view)
        )
        count = len(storages)
        counts = {Seeds.ALL: count, Seeds.FIRST: 1, Seeds.LOCAL_PORTS: count + VACANT_PORT_COUNT}
        self._seeds = tuple(map(address_of, range(counts.get(seeds, 0))))
        self._storages: dict[SimNode, Storage] = {}
        for number, storage in enumerate(storages):
            self._add(number, storage).scans_local_ports = seeds is Seeds.LOCAL_PORTS
        self._side: Sequence[SimNode] = ()
        self._heal: Action = lambda: None
        self._undeleted: list[Key] = []

    # -- processes

    def start(self, node: SimNode) -> bool:
        """Start a node, after waiting for it if it is still stopping."""
        self.wait_until_stopped(node)
        if node.is_up:
            return False
        if node.start_count and self._storages[node] is not Storage.DURABLE:
            self._operator.wipe(node)
        is_empty = not node.stored_node_clock().ranges and not node.has_settled_in_cluster
        node.seeds = tuple(seed for seed in self._seeds if seed != node.advertised)
        node.seed_names = {seed: (seed,) for seed in self._seeds}
        others = [other for other in self.nodes if self.is_serving(other)]
        self.cluster.start(node)
        if is_empty and others and not self._seeds:
            target = others[0].address
            self.harness.scheduler.after(100 * MS, lambda: self.join(node, target))
        return True

    def stop(self, node: SimNode, *, is_removal: bool = False) -> bool:
        """Begin a graceful stop, as by a signal or, if it ``is_removal``, by ``kvgossip leave``."""
        if not self.is_serving(node):
            return False
        will_return = self._storages[node] is Storage.DURABLE and not is_removal
        self._operator.leave(node, lambda: None, will_return=will_return)
        return True

    def crash(self, node: SimNode) -> bool:
        was_up = node.is_up
        self.cluster.crash(node, is_power_loss=False)
        return was_up

    def wipe(self, node: SimNode) -> bool:
        self._operator.wipe(node)
        return True

    def is_serving(self, node: SimNode) -> bool:
        return node.is_started and not self.runtime.is_stopping(node)

    def wait_until_stopped(self, node: SimNode) -> None:
        if self.harness.wait(lambda: not self.runtime.is_stopping(node), STEP_MS_MAX, step_ms=50) is None:
            raise Violation("LeavingHandsOver", f"{node.name} did not stop")

    # -- settings

    def move(self, node: SimNode, address: Address) -> bool:
        """Change a node's address, with a restart if it runs. It may swap with a node that is down."""
        owner = self.cluster.node_at(address)
        if owner is not None and owner.is_up:
            return False
        return self._reconfigure(node, lambda: self.cluster.move(node, address))

    def change_zone(self, node: SimNode) -> bool:
        def change() -> None:
            node.zone = "c" if node.zone == "b" else "b"

        return self._reconfigure(node, change)

    def change_tags(self, node: SimNode) -> bool:
        tags = (*node.tags, ("time", str(self.harness.scheduler.now_us)))
        if self.is_serving(node):
            self.cluster.feed(node, lambda replica, now: replica.set_tags(tags, now))
        return self.is_serving(node)

    def start_copy(self, owner: SimNode) -> SimNode:
        """Start an empty node on another host, with the name and advertised address of ``owner``."""
        copy = self._add(len(self.nodes), Storage.DURABLE, address_of(1_000 + len(self.nodes)))
        copy.display_name, copy.copied_address = owner.name, owner.address
        copy.seeds = tuple(node.address for node in self.cluster.up_nodes() if node is not owner)
        self.cluster.start(copy)
        return copy

    # -- commands

    def join(self, node: SimNode, address: Address) -> bool:
        if not self.is_serving(node):
            return False
        self.cluster.log(node, f"join {address}")
        node.has_joined_empty |= not node.running.group_commit.committed_clock.ranges
        self.cluster.feed(node, lambda replica, now: replica.join(address, now))
        return True

    def forget(self, node: SimNode, absent: SimNode) -> bool:
        """Remove every absent member with the name of ``absent`` through ``node``."""
        if not self.is_serving(node):
            return False
        views = node.running.members(node.now(self.harness.scheduler.now_us))
        replicas = [view.member.replica for view in views[1:] if view.member.name == absent.name]
        return sum(self._operator.forget(node, replica) for replica in replicas) > 0

    def put(self, node: SimNode, *, has_ttl: bool = False) -> bool:
        """Write a new key, so that no two writes are concurrent."""
        if not self.is_serving(node) or node.is_bootstrapping:
            return False
        name = b"k%d" % len(self.cluster.history.operations)
        value = Value(name, expires_ms=self.cluster.history.wall_ms() + TTL_MS if has_ttl else 0)
        key = make_key(Kind.KV, name)
        self._undeleted += [] if has_ttl else [key]
        self.cluster.requests.write(node, key, value, None, lambda _: None)
        return True

    def delete(self, node: SimNode) -> bool:
        """Delete the oldest key that ``node`` has."""
        if not self.is_serving(node) or node.is_bootstrapping:
            return False
        key = next((key for key in self._undeleted if self.harness.has_key(node, key)), None)
        if key is not None:
            self._undeleted.remove(key)
            self.cluster.requests.write(node, key, None, None, lambda _: None)
        return key is not None

    # -- the environment

    @property
    def is_split(self) -> bool:
        return bool(self._side)

    def split(self, side: Sequence[SimNode]) -> bool:
        """Partition ``side`` from all other nodes, in place of any earlier partition."""
        self._heal()
        self._side = side
        self._heal = self.harness.partition(list(side), [node for node in self.nodes if node not in side])
        return bool(side)

    def heal(self) -> None:
        self.split(())

    def skip_forget_time(self) -> bool:
        self.cluster.skip_time(TUNING.forget_after_ms + HOUR_MS)
        return True

    def _add(self, number: int, storage: Storage, address: Address | None = None) -> SimNode:
        node = self.harness.make_node(number, ())
        node.address = address or node.address
        node.tags = (EPHEMERAL_TAG,) if storage is Storage.EPHEMERAL else ()
        self.cluster.add(node)
        self._storages[node] = storage
        return node

    def _reconfigure(self, node: SimNode, change: Action) -> bool:
        was_up = node.is_up
        if was_up and not self.stop(node):
            return False
        self.wait_until_stopped(node)
        self.harness.run(10)  # its last frames must arrive from the old address
        change()
        self.split(self._side)  # a partition separates hosts, whatever their addresses
        if was_up:
            self.start(node)
        return True
