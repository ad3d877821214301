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
from kvgossip.sim.world.checker import Checker, CopyState
from kvgossip.sim.world.disk_oracle import Ledger
from kvgossip.sim.world.history import History


class WholeBeforeServing(Checker):
    def __init__(self, history: History, ledger: Ledger) -> None:
        super().__init__(history, ledger)
        self._held: dict[str, dict[str, set[Key]]] = {}
        """By node: what each of the others held when it started."""
        self._copying: dict[str, list[set[Key]]] = {}
        """By node that copies: the measures that others have met meanwhile."""
        self._partial: set[str] = set()
        """The nodes that have begun a copy, and not completed it."""
        self._given_up: set[str] = set()
        """Those of them that have logged that they reach no complete copy."""
        self._damaged: set[str] = set()
        self._required = RequiredKeys(ledger)

    def on_copy_state(self, node: str, state: CopyState) -> None:
        if missing := self._missing(node, self._required.update(node, state)):
            raise self.fail(f"{node} claims a complete copy, and lacks {len(missing)} keys: {missing[:3]}")

    def on_started(self, node: str) -> None:
        self._copying.pop(node, None)
        self._given_up.discard(node)
        self._held[node] = self._holders(node)

    def _holders(self, node: str) -> dict[str, set[Key]]:
        """What each other node of the cluster holds now, if that is anything."""
        return {
            other: keys
            for other in self._ledger.disks
            if other != node and other not in self._partial
            if other not in self._ledger.strangers or other in self._ledger.undecided
            if (keys := _keys(self._ledger, other)) or other in self._damaged
        }

    def on_replaced(self, node: str) -> None:
        self._required.handle_replaced(node)
        self._damaged.discard(node)
        self._partial.discard(node)
        keys = _keys(self._ledger, node)
        for other, held in self._held.items():
            owed = held.pop(node, keys)
            if keys and other != node:
                held[node] = owed & keys

    def on_damaged(self, node: str) -> None:
        self._damaged.add(node)
        for other, held in self._held.items():
            if other != node:
                held.setdefault(node, set())

    def on_event(self, node: str, event: Event) -> None:
        if event.name == "catching-up":
            self._copying.setdefault(node, [])
            self._partial.add(node)
            self._held[node] = self._held.get(node, {}) | self._holders(node)
        elif event.name == "caught-up":
            self._partial.discard(node)
            if node in self._given_up:
                self._given_up.remove(node)
                for passed_on in self._copying.values():
                    passed_on.append(_keys(self._ledger, node))
        elif event.name == "member-forgotten":
            self._required.limit(node, _keys(self._ledger, node))
        elif event.name == "copy-incomplete":
            self._given_up.add(node)
            self._copying.pop(node, None)

    def on_serving(self, node: str, known: set[str]) -> None:
        if node not in self._copying:
            return
        undecided = self._ledger.undecided
        held = {
            other: keys
            for other, keys in self._held[node].items()
            if other in known or other not in undecided
        }
        measures = [*(keys for other, keys in held.items() if other in known), *self._copying.pop(node)]
        if node in self._ledger.strangers:
            return
        unknown = [keys for other, keys in held.items() if other not in known]
        met = [keys for keys in (*measures, *unknown) if not self._missing(node, keys)]
        for passed_on in self._copying.values():
            passed_on += met
        if not met and not known.isdisjoint(held.keys() - undecided):
            least = min((self._missing(node, keys) for keys in measures), key=len)
            raise self.fail(f"{node} serves, and lacks {len(least)} keys that others held: {least[:3]}")

    def _missing(self, node: str, keys: set[Key]) -> list[Key]:
        return sorted(key for key in keys if self._ledger.lacks(node, key))


class RequiredKeys:
    """The keys that each node must hold before it may call its copy complete.

    The requirement arises when a node joins a cluster with data or reports itself incomplete, whatever it
    logs and whichever peers it knows. It lasts across restarts. Any complete node of the cluster is a valid
    source, so it consists of the keys that all of them hold, and that the other incomplete nodes must get
    too.
    """

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._clusters: dict[str, bytes] = {}
        self._required: dict[str, set[Key]] = {}

    def update(self, node: str, state: CopyState) -> set[Key]:
        """Record the new state of a node, and return the keys that it must hold now."""
        has_moved = self._clusters.get(node) != state.cluster_id
        self._clusters[node] = state.cluster_id
        if has_moved:
            self._required.pop(node, None)
        if node not in self._required and (state.is_incomplete or (has_moved and state.has_joined_data)):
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
        return [other for other, its in self._clusters.items() if its == cluster and other != node]


def _keys(ledger: Ledger, node: str) -> set[Key]:
    disk = ledger.disks[node]
    return {*disk.rows, *disk.tallies}
