"""Bootstrap safety: a node that knows of existing data serves only once it has a complete copy.

Otherwise clients would find existing keys missing, and overwrite real values with defaults. There are two
checks.

**When a node starts to serve**, it must have all keys of at least one *baseline*: the keys that some peer
stored when this node started or began to bootstrap. A peer that is still bootstrapping provides no baseline.
Suppose, however, that A and B both bootstrap, and A finishes first by copying from C. B may now copy from A,
so B *inherits* the baseline that A satisfied (the keys of C, not whatever A happens to store). A node that
logs that it cannot reach a complete source has *given up*. It may serve without a baseline, but must keep
reporting itself as incomplete.

**Whenever a node claims to be complete**, it must have the keys that every possible source had
(``RequiredKeys``, below). That applies even if the node has given up or restarted, knows none of the sources,
or never logged a bootstrap. Only removing a node from the cluster relaxes the requirement. A damaged or
restored disk is a valid source with the keys that it still has, because no node can know that there were
more.
"""

from kvgossip.model.ids import Key
from kvgossip.node.interface.effects import Event
from kvgossip.sim.world.checker import BootstrapState, Checker
from kvgossip.sim.world.disk_oracle import DiskOracle
from kvgossip.sim.world.history import History


class WholeBeforeServing(Checker):
    """Checks that a node's copy of the data is complete before the node serves clients."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._peer_keys: dict[str, dict[str, set[Key]]] = {}
        """For each node, the keys that each of its peers stored when it started."""
        self._inherited_baselines: dict[str, list[set[Key]]] = {}
        """For each bootstrapping node, the baselines that its peers have satisfied in the meantime."""
        self._incomplete: set[str] = set()
        """Nodes that have started a bootstrap and not completed it."""
        self._given_up: set[str] = set()
        """Incomplete nodes that have logged that they cannot reach a complete source."""
        self._damaged: set[str] = set()
        self._required = RequiredKeys(oracle)

    def on_bootstrap_state(self, node: str, state: BootstrapState) -> None:
        if missing := self._missing(node, self._required.update(node, state)):
            raise self.fail(f"{node} claims a complete copy, and lacks {len(missing)} keys: {missing[:3]}")

    def on_started(self, node: str) -> None:
        self._inherited_baselines.pop(node, None)
        self._given_up.discard(node)
        self._peer_keys[node] = self._snapshot_peer_keys(node)

    def _snapshot_peer_keys(self, node: str) -> dict[str, set[Key]]:
        """Return the current keys of each peer that could be a bootstrap source for ``node``.

        Some faults start a second cluster. ``foreign_nodes`` are outside the cluster under test, and are not
        sources. The exception is an ``undecided`` node, which has seeds in both clusters and counts as part
        of the one that it joins. An empty disk is a source only if it was damaged.
        """
        return {
            other: keys
            for other in self._oracle.disks
            if other != node and other not in self._incomplete
            if other not in self._oracle.foreign_nodes or other in self._oracle.undecided
            if (keys := _keys(self._oracle, other)) or other in self._damaged
        }

    def on_disk_replaced(self, node: str) -> None:
        """Shrink the baselines that ``node`` provides to the keys on its new disk."""
        self._required.handle_replaced(node)
        self._damaged.discard(node)
        self._incomplete.discard(node)
        keys = _keys(self._oracle, node)
        for other, peer_keys in self._peer_keys.items():
            required = peer_keys.pop(node, keys)
            if keys and other != node:
                peer_keys[node] = required & keys

    def on_disk_damaged(self, node: str) -> None:
        """Let ``node`` count as a source even if it has lost all its keys."""
        self._damaged.add(node)
        for other, peer_keys in self._peer_keys.items():
            if other != node:
                peer_keys.setdefault(node, set())

    def on_event(self, node: str, event: Event) -> None:
        """Follow a node's bootstrap through its log.

        ``catching-up`` starts a bootstrap, ``caught-up`` completes it, and ``copy-incomplete`` gives up.
        ``member-forgotten`` means that a node was removed from the cluster, perhaps with the only copy of
        some keys.
        """
        if event.name == "catching-up":
            self._inherited_baselines.setdefault(node, [])
            self._incomplete.add(node)
            self._peer_keys[node] = self._peer_keys.get(node, {}) | self._snapshot_peer_keys(node)
        elif event.name == "caught-up":
            self._incomplete.discard(node)
            if node in self._given_up:
                # ``on_serving`` skips a node that gave up, so pass on its actual keys as a baseline here.
                self._given_up.remove(node)
                for inherited in self._inherited_baselines.values():
                    inherited.append(_keys(self._oracle, node))
        elif event.name == "member-forgotten":
            self._required.limit(node, _keys(self._oracle, node))
        elif event.name == "copy-incomplete":
            self._given_up.add(node)
            self._inherited_baselines.pop(node, None)

    def on_serving(self, node: str, known: set[str]) -> None:
        """Check a node that has finished bootstrapping. ``known`` names its seeds and known members."""
        # Skip a node that has not logged a bootstrap, or has given up.
        if node not in self._inherited_baselines:
            return
        undecided = self._oracle.undecided
        peer_keys = {
            other: keys
            for other, keys in self._peer_keys[node].items()
            if other in known or other not in undecided
        }
        baselines = [
            *(keys for other, keys in peer_keys.items() if other in known),
            *self._inherited_baselines.pop(node),
        ]
        if node in self._oracle.foreign_nodes:
            return
        unknown = [keys for other, keys in peer_keys.items() if other not in known]
        satisfied = [keys for keys in (*baselines, *unknown) if not self._missing(node, keys)]
        for inherited in self._inherited_baselines.values():
            inherited += satisfied
        # Any baseline will do, even that of an unknown peer. Without one, the node is at fault only if it
        # knew a source that is surely in its cluster, which an undecided node is not.
        if not satisfied and not known.isdisjoint(peer_keys.keys() - undecided):
            fewest_missing = min((self._missing(node, keys) for keys in baselines), key=len)
            raise self.fail(
                f"{node} serves, and lacks {len(fewest_missing)} keys that others held: {fewest_missing[:3]}"
            )

    def _missing(self, node: str, keys: set[Key]) -> list[Key]:
        return sorted(key for key in keys if self._oracle.is_missing(node, key))


class RequiredKeys:
    """The keys that each node must hold before it may call its copy complete.

    The requirement arises when a node joins a cluster with data or reports itself incomplete, whatever it
    logs and whichever peers it knows. It lasts across restarts. The node may copy from any complete peer, or
    from an incomplete peer that finishes first. A key is therefore required only if every complete peer
    stores it, and every incomplete peer must obtain it too.
    """

    def __init__(self, oracle: DiskOracle) -> None:
        self._oracle = oracle
        self._clusters: dict[str, bytes] = {}
        self._required: dict[str, set[Key]] = {}

    def update(self, node: str, state: BootstrapState) -> set[Key]:
        """Record the new state of a node, and return the keys that it must hold now."""
        has_changed_cluster = self._clusters.get(node) != state.cluster_id
        self._clusters[node] = state.cluster_id
        if has_changed_cluster:
            self._required.pop(node, None)
        if node not in self._required and (
            state.is_incomplete or (has_changed_cluster and state.has_joined_data)
        ):
            sources = [self._required.get(peer, _keys(self._oracle, peer)) for peer in self._peers(node)]
            self._required[node] = set.intersection(*sources) if sources else set()
        if state.is_incomplete:
            return set()
        # A complete node that had nothing to copy is itself a valid source, however few keys it has.
        if node not in self._required:
            self.limit(node, _keys(self._oracle, node))
        return self._required.pop(node, set())

    def limit(self, node: str, keys: set[Key]) -> None:
        """Require no more than ``keys`` in the cluster of ``node``, because a source may have no more."""
        for other in (node, *self._peers(node)):
            if other in self._required:
                self._required[other] &= keys

    def handle_replaced(self, node: str) -> None:
        """An operator has replaced a disk, which may have held the only copy of some keys."""
        self.limit(node, _keys(self._oracle, node))
        self._required.pop(node, None)

    def _peers(self, node: str) -> list[str]:
        cluster = self._clusters.get(node)
        return [
            other for other, cluster_id in self._clusters.items() if cluster_id == cluster and other != node
        ]


def _keys(oracle: DiskOracle, node: str) -> set[Key]:
    disk = oracle.disks[node]
    return {*disk.rows, *disk.non_registers}
