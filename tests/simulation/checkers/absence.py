"""A node that never had its cluster's data, or has lost part of it, reports no key as absent.

``WholeBeforeServing`` judges a node that has learned of data. This checker does not rely on what the node has
learned, so it also catches one that takes a silent seed for a new cluster.

A node is *blank* from a start on a new or damaged disk until it first reports keys as absent. At that moment
it must hold every key that all its seeds and members held when it started. Those that are blank themselves
do not count, because they know no better. One that has stopped being blank counts with the keys that it had
then.
"""

from kvgossip.model.ids import Key
from tests.simulation.world.checker import Checker
from tests.simulation.world.history import History
from tests.simulation.world.oracle.disk_oracle import DiskOracle


class AbsenceIsKnown(Checker):
    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._sources: dict[str, dict[str, set[Key]]] = {}
        """For each blank node, the keys of each node that is not blank."""

    def on_started_without_data(self, node: str) -> None:
        for sources in self._sources.values():
            sources.pop(node, None)
        self._sources[node] = {}
        disks = self._oracle.disks
        self._sources[node] = {peer: disks[peer].all_keys() for peer in disks if peer not in self._sources}

    def on_reporting_absence(self, node: str, contacts: set[str]) -> None:
        sources, foreign = self._sources.pop(node), self._oracle.foreign
        key_sets = [keys for peer, keys in sources.items() if peer in contacts and peer not in foreign.nodes]
        if key_sets and node not in foreign.nodes:
            missing = self._oracle.missing_keys(node, set.intersection(*key_sets))
            if missing:
                raise self.fail(f"{node} reports {len(missing)} existing keys as absent: {missing[:3]}")
        for others in self._sources.values():
            others[node] = self._oracle.disks[node].all_keys()

    def on_disk_replaced(self, node: str) -> None:
        """Stop expecting the keys that were lost with the old disk."""
        keys = self._oracle.disks[node].all_keys()
        self._sources.pop(node, None)
        for sources in self._sources.values():
            sources[node] = sources.get(node, keys) & keys
