"""The nodes of a zone agree on a master, and a node that returns does not take the role back."""

from itertools import pairwise
from random import Random

import pytest

from kvgossip.model.master_election import Candidate, MasterElection, ZoneView
from kvgossip.model.redis_offer import RedisRole
from tests.suites import cases

TICK_MS = 250
SETTLE_TICKS = 64


class Zone:
    """Each node hears from each peer at random times, and declares it down after a silence of its own."""

    def __init__(self, rng, size):
        self.rng, self.now_ms = rng, 0
        self.ids = rng.sample(range(1, 100), size)
        self.timeouts_ms = {(a, b): rng.randrange(6_000, 9_000) for a in self.ids for b in self.ids}
        self.elections, self.records, self.heard_ms, self.named = {}, {}, {}, {}
        self.generations = dict.fromkeys(self.ids, 0)
        self.stopped, self.unfit, self.cut_off = set(), set(), set()
        for node in self.ids:
            self.start(node)

    def start(self, node):
        self.generations[node] += 1
        self.elections[node], self.records[node] = MasterElection(expects_peers=True), {}
        self.heard_ms[node] = {peer: self.now_ms for peer in self.ids if peer != node}
        self.named[node] = None
        self.stopped.discard(node)

    def thaw(self, node):
        self.elections[node].handle_pause()
        self.heard_ms[node] = dict.fromkeys(self.heard_ms[node], self.now_ms)  # SWIM discounts a stall
        self.named[node] = None
        self.stopped.discard(node)

    def settle(self):
        """Return all that each node names meanwhile."""
        history = {node: set() for node in self.ids}
        for _ in range(SETTLE_TICKS):
            self.now_ms += TICK_MS
            for node in self.ids:
                if node not in self.stopped:
                    self._step(node)
                    history[node].add(self.named[node])
        return history

    def master_of(self, nodes):
        (master,) = {self.named[node] for node in nodes}
        assert master in nodes
        assert [node for node in nodes if self.elections[node].role.is_master] == [master]
        return master

    def _step(self, node):
        heard_ms, records = self.heard_ms[node], self.records[node]
        for peer, last_ms in heard_ms.items():
            is_reachable = peer not in self.stopped and (peer in self.cut_off) == (node in self.cut_off)
            if is_reachable and (self.rng.random() < 0.4 or self.now_ms - last_ms in range(1_000, 1_500)):
                heard_ms[peer] = self.now_ms
                records[peer] = Candidate(peer, self.elections[peer].role, self.elections[peer].term)
        live = [peer for peer in heard_ms if self.now_ms - heard_ms[peer] < self.timeouts_ms[node, peer]]
        view = ZoneView(
            [records[peer] for peer in live if peer in records],
            [self.now_ms - heard_ms[peer] for peer in live],
            absent_count=len(heard_ms) - len(live),
            highest_term=max((record.term for record in records.values()), default=0),
            generations={peer: self.generations[peer] for peer in heard_ms},
        )
        election = self.elections[node]
        self.named[node] = election.update(node, (), view, self.now_ms, is_healthy=node not in self.unfit)


@cases("seed", range(12), ci=1)
@cases("fault", ["crash", "freeze", "unfit", "partition"], quick=3)
def test_nodes_agree_and_a_returning_node_leaves_the_master_alone(fault, seed):
    rng = Random(seed)
    zone = Zone(rng, rng.choice([3, 4, 5] if fault == "partition" else [2, 3, 5]))
    zone.settle()
    master = zone.master_of(zone.ids)
    for node in zone.ids:  # with crashes, this is a rolling restart
        victims = {node, rng.choice(zone.ids)} if len(zone.ids) == 5 else {node}
        others = [other for other in zone.ids if other not in victims]
        affected = {"unfit": zone.unfit, "partition": zone.cut_off}.get(fault, zone.stopped)
        affected.update(victims)
        zone.settle()
        successor = zone.master_of(others)
        assert successor == master or master in victims
        if fault == "partition":
            zone.master_of(list(victims))
        for victim in victims:
            {"crash": zone.start, "freeze": zone.thaw}.get(fault, affected.remove)(victim)
        history = zone.settle()
        master = zone.master_of(zone.ids)
        assert master == successor
        assert zone.elections[master].role is RedisRole.MASTER
        assert all(history[other] == {master} for other in others)
        if fault == "crash":
            assert all(history[victim] <= {None, master} for victim in victims)


@pytest.mark.parametrize("seed", range(6))
def test_a_node_that_was_paused_is_the_last_successor(seed):
    zone = Zone(Random(seed), 3)
    zone.settle()
    master = zone.master_of(zone.ids)
    returning, senior = sorted(set(zone.ids) - {master})
    zone.thaw(returning)
    zone.settle()
    zone.unfit.add(master)
    history = zone.settle()
    assert history[returning] | history[senior] <= {master, senior}
    assert zone.master_of(zone.ids) == senior


@pytest.mark.slow
@pytest.mark.parametrize("size", [2, 3, 5])
@pytest.mark.parametrize("is_shuffled", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_a_rolling_restart_moves_the_master_at_most_twice(size, is_shuffled, seed):
    zone = Zone(Random(seed), size)
    zone.settle()
    for _ in range(4):
        masters = [zone.master_of(zone.ids)]
        for node in zone.rng.sample(zone.ids, size) if is_shuffled else zone.ids:
            zone.stopped.add(node)
            zone.settle()
            zone.start(node)
            zone.settle()
            masters.append(zone.master_of(zone.ids))
        assert sum(old != new for old, new in pairwise(masters)) <= 2


def test_a_zone_without_a_fit_member_has_no_master():
    zone = Zone(Random(0), 3)
    zone.settle()
    zone.unfit.update(zone.ids)
    zone.settle()
    assert set(zone.named.values()) == {None}
