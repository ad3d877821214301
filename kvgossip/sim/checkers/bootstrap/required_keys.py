"""Tracks the keys that each simulated node must hold before it may call its copy of the data complete.

A node may copy from any complete peer, or from an incomplete peer that finishes first. A key is therefore
required only if every complete peer stores it, and every incomplete peer must obtain it too. For example, if
A stores {x, y} and B stores {x, z}, a new node must obtain x.

The requirement arises when a node joins a cluster that has data or reports itself incomplete, whatever it
logs and whichever peers it knows. It lasts across restarts.
"""

from kvgossip.model.ids import Key
from kvgossip.sim.world.checker import BootstrapState
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle


class RequiredKeys:
    def __init__(self, oracle: DiskOracle) -> None:
        self._oracle = oracle
        self._cluster_ids: dict[str, bytes] = {}
        self._required: dict[str, set[Key]] = {}
        """For each node that is still copying, the keys that it must obtain."""

    def update(self, node: str, state: BootstrapState) -> None:
        """Record the state that a node reports, and determine its required keys if it now has to copy."""
        has_changed_cluster = self._cluster_ids.get(node) != state.cluster_id
        self._cluster_ids[node] = state.cluster_id
        if has_changed_cluster:
            self._required.pop(node, None)
        has_joined_cluster_with_data = has_changed_cluster and state.has_joined_data
        if (state.is_incomplete or has_joined_cluster_with_data) and node not in self._required:
            self._required[node] = self._keys_of_every_source(node)

    def complete(self, node: str) -> set[Key]:
        """Record that a node calls its copy complete, and return the keys that it must hold now."""
        if node in self._required:
            return self._required.pop(node)
        # A node that had nothing to copy is itself a valid source, however few keys it has.
        self.limit_to_keys_of(node)
        return set()

    def limit_to_keys_of(self, node: str) -> None:
        """Require only keys that ``node`` stores, throughout its cluster."""
        keys = self._oracle.disks[node].all_keys()
        for other in (node, *self._peers(node)):
            if other in self._required:
                self._required[other] &= keys

    def handle_disk_replaced(self, node: str) -> None:
        """An operator has replaced a disk, which may have held the only copy of some keys."""
        self.limit_to_keys_of(node)
        self._required.pop(node, None)

    def _keys_of_every_source(self, node: str) -> set[Key]:
        # An incomplete peer counts with the keys that it must obtain, and any other with those that it has.
        sources = [
            self._required.get(peer, self._oracle.disks[peer].all_keys()) for peer in self._peers(node)
        ]
        return set.intersection(*sources) if sources else set()

    def _peers(self, node: str) -> list[str]:
        own_id = self._cluster_ids.get(node)
        return [
            other for other, cluster_id in self._cluster_ids.items() if cluster_id == own_id and other != node
        ]
