"""Tracks the sets of keys of which a simulated node must have copied one before it serves clients.

A *baseline* is the set of keys that a possible source had when the node began to bootstrap. If A stores
{x, y} and B stores {x, z}, a new node N may serve with either set, but not with {x} alone.

If another new node M finishes first by copying from A, then N may copy from M. So N *inherits* the baseline
that M satisfied: the keys of A, not whatever M happens to store.

The normal order of calls is ``start_node``, ``start_copy``, ``complete_copy``, ``start_serving``. Some faults
start a second cluster. Its nodes are ``foreign``, and ``undecided`` if they may join either.
"""

from collections import defaultdict
from dataclasses import dataclass, field

from kvgossip.model.ids import Key
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle


@dataclass(slots=True)
class _Bootstrap:
    """The bootstrap of one node since its last start."""

    baseline_by_peer: dict[str, set[Key]] = field(default_factory=dict)
    inherited: list[set[Key]] = field(default_factory=list)
    is_waiting: bool = False
    """True from the start of the copy until the node serves or gives up."""
    has_given_up: bool = False


class Baselines:
    def __init__(self, oracle: DiskOracle) -> None:
        self._oracle = oracle
        self._bootstraps: defaultdict[str, _Bootstrap] = defaultdict(_Bootstrap)
        self._incomplete_disks: set[str] = set()
        """Nodes with an unfinished copy, which are not valid sources even after a restart."""
        self._damaged_disks: set[str] = set()
        """Nodes that have lost rows, which are valid sources even if they have no keys left."""

    def start_node(self, node: str) -> None:
        self._bootstraps[node] = _Bootstrap(self._keys_by_source(node))

    def start_copy(self, node: str) -> None:
        self._incomplete_disks.add(node)
        bootstrap = self._bootstraps[node]
        bootstrap.baseline_by_peer |= self._keys_by_source(node)
        if not bootstrap.is_waiting:
            bootstrap.is_waiting = True
            bootstrap.inherited = []

    def give_up(self, node: str) -> None:
        """Exempt a node that has logged that it cannot reach a complete source."""
        bootstrap = self._bootstraps[node]
        bootstrap.is_waiting = False
        bootstrap.has_given_up = True

    def complete_copy(self, node: str) -> None:
        self._incomplete_disks.discard(node)
        bootstrap = self._bootstraps[node]
        if bootstrap.has_given_up:
            # The node is now a source, but was never held to a baseline. Its actual keys stand in for one.
            bootstrap.has_given_up = False
            self._pass_on([self._oracle.disks[node].all_keys()])

    def start_serving(self, node: str, known_peers: set[str]) -> list[Key]:
        """End the node's wait. If it serves too early, return what it lacks of the closest baseline."""
        bootstrap = self._bootstraps[node]
        was_waiting, bootstrap.is_waiting = bootstrap.is_waiting, False
        if not was_waiting or node in self._oracle.foreign.nodes:
            return []
        by_peer = bootstrap.baseline_by_peer
        sources_in_cluster = by_peer.keys() - self._oracle.foreign.undecided_nodes
        known = [keys for peer, keys in by_peer.items() if peer in known_peers] + bootstrap.inherited
        unknown = [keys for peer, keys in by_peer.items() if peer in sources_in_cluster - known_peers]

        # Any baseline will do, even that of a peer that the node does not know.
        satisfied = [keys for keys in known + unknown if not self._oracle.missing_keys(node, keys)]
        if satisfied:
            self._pass_on(satisfied)
            return []
        if known_peers.isdisjoint(sources_in_cluster):
            return []  # the node knew of no peer to copy from
        return min((self._oracle.missing_keys(node, keys) for keys in known), key=len)

    def handle_disk_replaced(self, node: str) -> None:
        """Shrink the baselines that ``node`` provides to the keys on its new disk.

        A damaged or restored disk is a valid source, because no node can know that it once had more keys.
        """
        self._damaged_disks.discard(node)
        self._incomplete_disks.discard(node)
        keys = self._oracle.disks[node].all_keys()
        for bootstrap in self._bootstraps_of_others(node):
            previous = bootstrap.baseline_by_peer.pop(node, None)
            if keys:  # an empty disk is not a source
                bootstrap.baseline_by_peer[node] = keys if previous is None else previous & keys

    def handle_disk_damaged(self, node: str) -> None:
        self._damaged_disks.add(node)
        for bootstrap in self._bootstraps_of_others(node):
            bootstrap.baseline_by_peer.setdefault(node, set())

    def _pass_on(self, baselines: list[set[Key]]) -> None:
        for bootstrap in self._bootstraps.values():
            if bootstrap.is_waiting:
                bootstrap.inherited += baselines

    def _bootstraps_of_others(self, node: str) -> list[_Bootstrap]:
        return [bootstrap for other, bootstrap in self._bootstraps.items() if other != node]

    def _keys_by_source(self, node: str) -> dict[str, set[Key]]:
        """Return the current keys of each peer from which ``node`` could copy."""
        keys_by_peer = {}
        for peer, disk in self._oracle.disks.items():
            if peer == node or peer in self._incomplete_disks or self._oracle.foreign.must_stay_apart(peer):
                continue
            keys = disk.all_keys()
            if keys or peer in self._damaged_disks:
                keys_by_peer[peer] = keys
        return keys_by_peer
