"""Bootstrap safety: a node that knows of existing data serves only once it has a complete copy.

Otherwise clients would find existing keys missing, and overwrite real values with defaults. The checker does
not know which peer a node copies from, so it accepts any. Suppose that node N starts while peer A stores the
keys {x, y} and peer B stores {x, z}.

1. When N starts to serve, it must have all keys of one peer: {x, y} or {x, z} (``Baselines``). N is exempt if
   it logs that it cannot reach a complete source, but must then keep reporting itself as incomplete.
2. Whenever N reports itself as complete, it must have the keys that all sources share: {x}
   (``RequiredKeys``). This weaker rule does not rely on N's log, and applies even if N gave up or restarted.

A normal bootstrap calls ``on_started``, then ``on_event`` and ``on_bootstrap_state`` both when the copy
starts and when it completes, and finally ``on_serving``.
"""

from collections import defaultdict
from dataclasses import dataclass, field

from kvgossip.model.ids import Key
from kvgossip.replica.interface.effects import Event
from tests.simulation.world.checker import BootstrapState, Checker
from tests.simulation.world.history import History
from tests.simulation.world.oracle.disk_oracle import DiskOracle

BOOTSTRAP_STARTED = "catching-up"
BOOTSTRAP_COMPLETED = "caught-up"
BOOTSTRAP_GIVEN_UP = "copy-incomplete"
MEMBER_REMOVED = "member-forgotten"


class WholeBeforeServing(Checker):
    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._baselines = Baselines(oracle)
        self._required = RequiredKeys(oracle)

    def on_started(self, node: str) -> None:
        self._baselines.start_node(node)

    def on_event(self, node: str, event: Event) -> None:
        if event.name == BOOTSTRAP_STARTED:
            self._baselines.start_copy(node)
        elif event.name == BOOTSTRAP_COMPLETED:
            self._baselines.complete_copy(node)
        elif event.name == BOOTSTRAP_GIVEN_UP:
            self._baselines.give_up(node)
        elif event.name == MEMBER_REMOVED:
            # The removed member may have had the only copy of some keys.
            self._required.limit_to_keys_of(node)

    def on_serving(self, node: str, known: set[str]) -> None:
        """Check rule 1."""
        missing = self._baselines.start_serving(node, known)
        if missing:
            raise self.fail(f"{node} serves, and lacks {len(missing)} keys that others held: {missing[:3]}")

    def on_bootstrap_state(self, node: str, state: BootstrapState) -> None:
        """Check rule 2."""
        self._required.update(node, state)
        if state.is_incomplete:
            return
        missing = self._oracle.missing_keys(node, self._required.complete(node))
        if missing:
            raise self.fail(f"{node} claims a complete copy, and lacks {len(missing)} keys: {missing[:3]}")

    def on_disk_replaced(self, node: str) -> None:
        self._required.handle_disk_replaced(node)
        self._baselines.handle_disk_replaced(node)

    def on_disk_damaged(self, node: str) -> None:
        self._baselines.handle_disk_damaged(node)


@dataclass(slots=True)
class _Bootstrap:
    """The bootstrap of one node since its last start."""

    baseline_by_peer: dict[str, set[Key]] = field(default_factory=dict)
    inherited: list[set[Key]] = field(default_factory=list)
    is_waiting: bool = False
    """True from the start of the copy until the node serves or gives up."""
    has_given_up: bool = False


class Baselines:
    """The sets of keys of which a node must have copied one before it serves clients (rule 1).

    A *baseline* is the set of keys that a possible source had when the node began to bootstrap. If another
    new node M finishes first by copying from A, then N may copy from M. So N *inherits* the baseline that M
    satisfied: the keys of A, not whatever M happens to store.
    """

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


class RequiredKeys:
    """The keys that each node must hold before it may call its copy complete (rule 2).

    A node may copy from any complete peer, or from an incomplete peer that finishes first. A key is therefore
    required only if every complete peer stores it, and every incomplete peer must obtain it too.

    The requirement arises when a node joins a cluster that has data or reports itself incomplete, whatever it
    logs and whichever peers it knows. It lasts across restarts.
    """

    def __init__(self, oracle: DiskOracle) -> None:
        self._oracle = oracle
        self._cluster_ids: dict[str, bytes] = {}
        self._required: dict[str, set[Key]] = {}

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
        """The old disk may have held the only copy of some keys."""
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
