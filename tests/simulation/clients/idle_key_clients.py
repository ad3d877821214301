"""Clients whose keys stay idle long enough for their tombstones to be garbage-collected.

They first increment some counters and give a set a TTL. When a member is removed from the cluster, they
delete the counters and clear the TTL. From then on, they increment only on a node that still has a counter,
which is the removed member.

When that member returns, its new increments must count, but neither the deleted totals nor the old TTL may
come back. ``checkers/counter_semantics.py`` checks this. The other clients' keys are seldom idle long
enough for this case.
"""

from collections.abc import Callable
from functools import partial
from random import Random

from kvgossip.lab.sim.scheduler import SECOND
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element_key
from tests.simulation.clients.counter_clients import submit_recorded
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.fault import Fault
from tests.simulation.world.history import COUNTER_PREFIX, Op
from tests.simulation.world.node import SimNode

INITIAL_ROUNDS = 3
TTL_MS = 100 * 365 * 86_400_000
"""Long enough never to expire, even on a single-node cluster with an uncorrected wrong clock."""

COUNTERS = (
    Key(COUNTER_PREFIX + b"archived"),
    make_element_key(make_collection_key(Kind.MAP, b"archived"), b"0"),
)
SET = make_collection_key(Kind.SET, b"archived")
MEMBER = make_element_key(SET, b"0")


class IdleKeyClients:
    def __init__(self, cluster: Cluster, make_rng: Callable[[str], Random]) -> None:
        self._cluster = cluster
        self._rng = make_rng("archivists")
        self._has_stopped = False
        self._round_count = 0
        self._has_deleted = False

    def start(self) -> None:
        self._cluster.scheduler.after(SECOND, self._act)

    def stop(self) -> None:
        self._has_stopped = True

    def _act(self) -> None:
        if self._has_stopped:
            return
        nodes = self._cluster.responsive_nodes()
        self._round_count += 1
        if self._round_count <= INITIAL_ROUNDS:
            for node in nodes:
                self._fill(node)
        elif self._has_deleted:
            for node in nodes:
                self._increment_if_visible(node)
        elif nodes and self._cluster.injected[Fault.FORGET]:
            self._has_deleted = True
            node = self._rng.choice(nodes)
            for key in COUNTERS:
                self._change(node, key, Op.DELETE, 0)
            self._change(node, SET, Op.TOUCH, 0)
        self.start()

    def _fill(self, node: SimNode) -> None:
        for key in COUNTERS:
            self._change(node, key, Op.INCREMENT, self._rng.randint(1, 10**6))
        self._change(node, MEMBER, Op.PUT, 0)
        if self._round_count == 1:
            self._change(node, SET, Op.TOUCH, self._cluster.requests.wall_ms(node) + TTL_MS)

    def _increment_if_visible(self, node: SimNode) -> None:
        for key in COUNTERS:
            entry = self._cluster.oracle.disks[node.name].non_registers.get(key)
            if entry is not None and not entry.is_tombstone and self._rng.random() < 0.1:
                self._change(node, key, Op.INCREMENT, 1)

    def _change(self, node: SimNode, key: Key, op: Op, value: int) -> None:
        self._cluster.feed(node, partial(submit_recorded, self._cluster, node, key, op, value))
