"""Checks replication in a hub-and-spoke topology, where branch zones can reach only the hub.

A writer whose push to another branch goes unacknowledged must find a relay in the hub. Each write must reach
every branch promptly and only once, and no node may be suspected. This holds only without other faults, so it
is checked in a separate phase at the end of a run with a hub.
"""

from collections import Counter
from collections.abc import Sequence
from random import Random

from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.replica.interface.effects import Event
from kvgossip.wire.messages import RumorPush
from tests.simulation.world.checker import Checker
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.fault import Fault
from tests.simulation.world.frames import FrameContents
from tests.simulation.world.network import HUB, links_between_branches
from tests.simulation.world.node import SimNode

WRITE_COUNT = 20
PAUSE_US = 1 * SECOND
ARRIVAL_US = 500 * MS
CROSSINGS_MAX = 16
"""A write may take ``ARRIVAL_US`` plus this many WAN delays.

The writer needs 6 one-way delays to detect the missing ack, 4 to find the relay, and 3 per hop if the entry
must be fetched.
"""


class HubConnectsBranches(Checker):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster.history, cluster.oracle)
        self._cluster = cluster
        self._value: Value | None = None
        self._pushes: Counter[str] = Counter()
        """How often the current value was pushed into each zone over a working link."""

    def run(self, keys: Sequence[Key], rng: Random) -> None:
        cluster, scheduler = self._cluster, self._cluster.scheduler
        lww_keys = [key for key in keys if kind_of(key) is Kind.KV]
        scheduler.run_until(scheduler.now_us + PAUSE_US)
        heal = cluster.network.partition(links_between_branches(cluster.network.zones), Fault.HUB)
        cluster.checkers.append(self)
        for number in range(WRITE_COUNT):
            self._check_write(rng.choice(cluster.nodes), rng.choice(lww_keys), Value(b"hub %d" % number))
            scheduler.run_until(scheduler.now_us + PAUSE_US)
        cluster.checkers.remove(self)
        heal()

    def on_event(self, node: str, event: Event) -> None:
        if event.name == "member-suspect":
            raise self.fail(f"{node} suspects {event.fields['member']}, although both reach the hub")

    def on_sent(self, node: str, contents: FrameContents, to: str) -> None:
        source, target = self._oracle.zones[node], self._oracle.zones[to]
        if contents.name == RumorPush.__name__ and source != target and HUB in (source, target):
            self._pushes[target] += sum(self._is_current(entry) for _, entry in contents.entries)
            if self._pushes[target] > 1:
                raise self.fail(f"{node} pushes a second copy of {self._value} into zone {target}")

    def _check_write(self, writer: SimNode, key: Key, value: Value) -> None:
        cluster, wan_link = self._cluster, self._cluster.network.wan_link
        assert wan_link is not None
        limit_us = ARRIVAL_US + CROSSINGS_MAX * wan_link.delay_us
        # The writer's zone starts with one copy, so any push back into it is a duplicate.
        self._value, self._pushes = value, Counter([writer.zone])
        cluster.requests.write(writer, key, value, None, lambda _: None)
        cluster.scheduler.run_until(cluster.scheduler.now_us + limit_us)
        reached = {node.zone for node in cluster.nodes if self._is_current(node.running.rows.get(key))}
        if missed := sorted({node.zone for node in cluster.nodes} - reached):
            raise self.fail(f"a write at {writer.name} has not reached zones {missed} in {limit_us // MS} ms")

    def _is_current(self, entry: object) -> bool:
        return isinstance(entry, LwwRegister) and entry.value == self._value
