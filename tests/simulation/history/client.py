"""A client that sets history policies, purges keys and reads version histories on random nodes.

Policies replicate like any other write, so some writes happen on nodes that do not know them yet. In some
runs the client later changes the limits or disables history. In others it starts late, possibly during a
fault burst.
"""

from collections.abc import Callable, Sequence
from random import Random

from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.history.policy import Policy
from kvgossip.model.ids import Key, Kind
from kvgossip.replica.history.reader import HistoryReader
from kvgossip.replica.writes.operations import Purge, SetPolicy
from tests.simulation.faults.bursts import WORKLOAD_US
from tests.simulation.history.cleanup import HistoryIsBounded, PurgedValuesStayGone
from tests.simulation.history.completeness import HistoryIsComplete
from tests.simulation.history.conflicts import ConflictsAreExact
from tests.simulation.history.lineage import Lineage
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.node import SimNode

HISTORY_CHECKERS = (HistoryIsComplete, ConflictsAreExact, HistoryIsBounded, PurgedValuesStayGone)
WALK_INTERVAL_MS = 40_000
DAY_MS = 86_400_000
KEEP_MS = (DAY_MS, DAY_MS, DAY_MS, 60_000, 10_000)
VERSIONS = (1_000, 1_000, 8, 3)
PAUSE_MS = 700
"""The mean pause between two rounds of requests."""
PREFIXES = (Key(bytes([Kind.KV])), Key(bytes([Kind.MV]) + b"k"), Key(bytes([Kind.KV]) + b"k1"))
"""The prefixes that may get a policy. The third lies within the first, to test longest-prefix matching."""


class HistoryWorkload:
    """Adds the version-history checkers to a cluster, and sends requests from ``start`` to ``stop``."""

    def __init__(self, cluster: Cluster, make_rng: Callable[[str], Random], keys: Sequence[Key]) -> None:
        self._cluster = cluster
        self._keys = keys
        self._rng = rng = make_rng("historian")
        lineage = Lineage()
        cluster.requests.submit = lineage.write
        self.completeness = HistoryIsComplete(cluster.history, cluster.oracle, lineage)
        self.conflicts = ConflictsAreExact(cluster.history, cluster.oracle, lineage)
        self._cleanups = (
            HistoryIsBounded(cluster.history, cluster.oracle),
            PurgedValuesStayGone(cluster.history, cluster.oracle),
        )
        cluster.checkers += (self.completeness, self.conflicts, *self._cleanups)
        self._desired_policies = {
            prefix: self._draw_policy(prefix) for prefix in PREFIXES[: rng.choice((1, 2, 3))]
        }
        self._purge_share = rng.choice((0.0, 0.0, 0.03))
        self._change_share = rng.choice((0.0, 0.0, 0.01))
        self._has_stopped = False

    def start(self) -> None:
        # Usually start early, and otherwise at any time in the first tenth of the workload.
        first_us = self._rng.choice((600 * MS, 600 * MS, self._rng.randrange(WORKLOAD_US // 10)))
        self._cluster.scheduler.at(first_us, self._act)

    def stop(self) -> None:
        self._has_stopped = True

    @property
    def is_cleaned_up(self) -> bool:
        nodes = self._cluster.nodes
        return not any(any(checker.find_leftovers(node.name)) for node in nodes for checker in self._cleanups)

    def read_all(self) -> None:
        """Read each key's history on a random node. The cluster must have converged."""
        for key in self._keys:
            check_history(self._cluster, self._rng.choice(self._cluster.nodes), key, is_final=True)

    def _act(self) -> None:
        if self._has_stopped:
            return
        rng, requests = self._rng, self._cluster.requests
        self._cluster.scheduler.after(int(rng.expovariate(1 / PAUSE_MS) * MS), self._act)
        nodes = self._cluster.responsive_nodes()
        if not nodes:
            return
        node, key = rng.choice(nodes), rng.choice(self._keys)
        if rng.random() < self._change_share:
            prefix = rng.choice(list(self._desired_policies))
            # Draw new limits, or disable history with a retention period of 0.
            self._desired_policies[prefix] = rng.choice((self._draw_policy(prefix), SetPolicy(prefix, 0, 1)))
        for desired in self._desired_policies.values():
            current = node.running.policy_table.policies.by_prefix.get(desired.key)
            if not _is_in_force(desired, current):
                requests.change(node, desired, lambda outcome: None)
        if rng.random() < self._purge_share:
            requests.change(node, Purge(key), lambda outcome: None)
        check_history(self._cluster, node, key, is_final=False)

    def _draw_policy(self, prefix: Key) -> SetPolicy:
        return SetPolicy(prefix, self._rng.choice(KEEP_MS), self._rng.choice(VERSIONS))


def check_history(cluster: Cluster, node: SimNode, key: Key, *, is_final: bool) -> None:
    replica = node.running
    reader = HistoryReader(
        replica.rows, key, replica.policy_table.policies.find(key), cluster.requests.wall_ms(node)
    )
    while not reader.is_done:
        reader.step()
    versions = reader.finish()
    for checker in cluster.checkers:
        checker.on_history(node.name, key, versions, is_final=is_final)


def _is_in_force(desired: SetPolicy, current: Policy | None) -> bool:
    """Return True if a node's ``current`` policy is the desired one. A ``keep_ms`` of 0 means off."""
    if desired.keep_ms == 0:
        return current is None or current.retention.keep_ms == 0
    if current is None:
        return False
    return (
        current.retention.keep_ms == desired.keep_ms
        and current.retention.versions_max == desired.versions_max
    )
