"""The clock faults leave a majority of clocks that are not far ahead, on which TTLs rely."""

from collections import Counter
from random import Random
from types import SimpleNamespace
from typing import cast

from tests.simulation.faults.nodes import MINUTE_MS, NodeFaults
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.fault import Fault


def test_overlapping_faults_never_leave_most_clocks_ahead() -> None:
    """A fault that sets a clock back masks another that sets it forward, until the first one ends."""
    ahead_counts = set()
    for seed in range(200):
        rng = Random(seed)
        nodes = [SimpleNamespace(address=name, clock=SimpleNamespace(wall_offset_ms=0)) for name in "abc"]
        network = SimpleNamespace(partition=lambda links, fault: lambda: None)
        cluster = SimpleNamespace(nodes=nodes, network=network, injected=Counter(), check_clocks=lambda: None)
        injectors = NodeFaults(cast(Cluster, cluster), is_stopped=lambda: False).injectors
        faults = rng.choices([Fault.CLOCK_FAR, Fault.CLOCK_JUMP], weights=[3, 1], k=5)
        endings = [injectors[fault](rng, 0) for fault in faults]
        rng.shuffle(endings)
        for end in filter(None, endings):
            end()
            ahead_counts.add(sum(node.clock.wall_offset_ms > MINUTE_MS for node in nodes))
    assert ahead_counts == {0, 1}
