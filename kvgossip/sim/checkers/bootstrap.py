"""A node that is not whole says so: one that has heard that others hold data serves only a complete copy.

Else its clients find nothing under keys that exist, and write a default over the real value. Complete means
all keys that some other node held when this one started, or when it began to copy. A node that is still
copying is no measure. One that completes its copy meanwhile passes on the measure that it was found to meet,
never what it happens to hold. A node that was started between two clusters counts for the one that it joined.

A node that has logged that it reaches no complete copy may be ready, but must go on reporting that it is
incomplete. Whenever a node claims a complete copy, it must hold the keys of ``RequiredKeys``: also after
it has given up or restarted, if it knows none of the holders, and if it never logged that it copies. Only
forgetting a member lifts that. A damaged disk gives what it has left, and so does a directory that was put
back: nobody can tell that there was more.
"""

from kvgossip.model.ids import Key
from kvgossip.node.interface.effects import Event
from kvgossip.sim.world.checker import BootstrapState, Checker
from kvgossip.sim.world.disk_oracle import DiskOracle
from kvgossip.sim.world.history import History


class WholeBeforeServing(Checker):
    def __init__(self, history: History, ledger: DiskOracle) -> None:
        super().__init__(history, ledger)
        self._peer_keys: dict[str, dict[str, set[Key]]] = {}
        """By node: what each of the others held when it started."""
        self._inherited_baselines: dict[str, list[set[Key]]] = {}
        """By node that copies: the measures that others have met meanwhile."""
        self._incomplete: set[str] = set()
        """The nodes that have begun a copy, and not completed it."""
        self._given_up: set[str] = set()
        """Those of them that have logged that they reach no complete copy."""
        self._damaged: set[str] = set()
        self._required = RequiredKeys(ledger)

    def on_bootstrap_state(self, node: str, state: BootstrapState) -> None:
        if missing := self._missing(node, self._required.update(node, state)):
            raise self.fail(f"{node} claims a complete copy, and lacks {len(missing)} keys: {missing[:3]}")

    def on_started(self, node: str) -> None:
        self._inherited_baselines.pop(node, None)
        self._given_up.discard(node)
        self._peer_keys[node] = self._snapshot_peer_keys(node)

    def _snapshot_peer_keys(self, node: str) -> dict[str, set[Key]]:
        """What each other node of the cluster holds now, if that is anything."""
        return {
            other: keys
            for other in self._oracle.disks
            if other != node and other not in self._incomplete
            if other not in self._oracle.foreign_nodes or other in self._oracle.undecided
            if (keys := _keys(self._oracle, other)) or other in self._damaged
        }

    def on_disk_replaced(self, node: str) -> None:
        self._required.handle_replaced(node)
        self._damaged.discard(node)
        self._incomplete.discard(node)
        keys = _keys(self._oracle, node)
        for other, peer_keys in self._peer_keys.items():
            required = peer_keys.pop(node, keys)
            if keys and other != node:
                peer_keys[node] = required & keys

    def on_disk_damaged(self, node: str) -> None:
        self._damaged.add(node)
        for other, peer_keys in self._peer_keys.items():
            if other != node:
                peer_keys.setdefault(node, set())

    def on_event(self, node: str, event: Event) -> None:
        if event.name == "catching-up":
            self._inherited_baselines.setdefault(node, [])
            self._incomplete.add(node)
            self._peer_keys[node] = self._peer_keys.get(node, {}) | self._snapshot_peer_keys(node)
        elif event.name == "caught-up":
            self._incomplete.discard(node)
            if node in self._given_up:
                self._given_up.remove(node)
                for inherited in self._inherited_baselines.values():
                    inherited.append(_keys(self._oracle, node))
        elif event.name == "member-forgotten":
            self._required.limit(node, _keys(self._oracle, node))
        elif event.name == "copy-incomplete":
            self._given_up.add(node)
            self._inherited_baselines.pop(node, None)

    def on_serving(self, node: str, known: set[str]) -> None:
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
    logs and whichever peers it knows. It lasts across restarts. Any complete node of the cluster is a valid
    source, so it consists of the keys that all of them hold, and that the other incomplete nodes must get
    too.
    """

    def __init__(self, oracle: DiskOracle) -> None:
        self._ledger = oracle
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
            sources = [self._required.get(peer, _keys(self._ledger, peer)) for peer in self._peers(node)]
            self._required[node] = set.intersection(*sources) if sources else set()
        if state.is_incomplete:
            return set()
        if node not in self._required:
            self.limit(node, _keys(self._ledger, node))
        return self._required.pop(node, set())

    def limit(self, node: str, keys: set[Key]) -> None:
        """Require no more than ``keys`` in the cluster of ``node``, because a source may have no more."""
        for other in (node, *self._peers(node)):
            if other in self._required:
                self._required[other] &= keys

    def handle_replaced(self, node: str) -> None:
        """An operator has replaced a disk, which may have held the only copy of some keys."""
        self.limit(node, _keys(self._ledger, node))
        self._required.pop(node, None)

    def _peers(self, node: str) -> list[str]:
        cluster = self._clusters.get(node)
        return [
            other for other, cluster_id in self._clusters.items() if cluster_id == cluster and other != node
        ]


def _keys(oracle: DiskOracle, node: str) -> set[Key]:
    disk = oracle.disks[node]
    return {*disk.rows, *disk.non_registers}
