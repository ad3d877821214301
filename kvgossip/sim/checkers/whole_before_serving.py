"""A node that is not whole says so: one that has heard that others hold data serves only a complete copy.

Else its clients find nothing under keys that exist, and write a default over the real value. Complete means
all keys that some other node held when this one started, or that one which served held when it began to copy.
A copy that another node has completed meanwhile is as good. One that it cannot know of does not count: a node
that has not reached the others yet. A node that reaches no complete copy for long serves what it has, and
logs that. A damaged disk gives what it has left, and so does a directory that was put back: nobody can tell
that there was more.
"""

from kvgossip.model.ids import Key
from kvgossip.node.contract.effects import Event
from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.history import History
from kvgossip.sim.world.ledger import Ledger


class WholeBeforeServing(Checker):
    def __init__(self, history: History, ledger: Ledger) -> None:
        super().__init__(history, ledger)
        self._held: dict[str, dict[str, set[Key]]] = {}
        """By node: what each of the others held when it started."""
        self._copying: dict[str, list[set[Key]]] = {}
        """By node that copies: the copies that others have completed meanwhile."""
        self._damaged: set[str] = set()

    def on_started(self, node: str) -> None:
        self._copying.pop(node, None)
        self._held[node] = self._holders(node)

    def _holders(self, node: str) -> dict[str, set[Key]]:
        """What each other node of the cluster holds now, if that is anything."""
        return {
            other: keys
            for other in self._ledger.disks
            if other != node and other not in self._ledger.strangers
            if (keys := self._keys(other)) or other in self._damaged
        }

    def _keys(self, node: str) -> set[Key]:
        disk = self._ledger.disks[node]
        return {*disk.rows, *disk.tallies}

    def on_replaced(self, node: str) -> None:
        self._damaged.discard(node)
        keys = self._keys(node)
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
            serving = {
                other: keys for other, keys in self._holders(node).items() if other not in self._copying
            }
            self._held[node] = self._held.get(node, {}) | serving
        elif event.name == "copy-incomplete":
            self._copying.pop(node, None)

    def on_serving(self, node: str, known: set[str]) -> None:
        held = {other: keys for other, keys in self._held[node].items() if other in known}
        if node not in self._copying:
            return
        complete = [*held.values(), *self._copying.pop(node)]
        if node in self._ledger.strangers:
            return
        for completed in self._copying.values():
            completed.append(self._keys(node))
        missing = [[key for key in keys if self._ledger.lacks(node, key)] for keys in complete]
        if held and all(missing):
            least = min(missing, key=len)
            raise self.fail(
                f"{node} serves, and lacks {len(least)} keys that others held: {sorted(least)[:3]}"
            )
