"""A client that follows changes is shown no key going back, and misses nothing.

When it was shown everything, it holds what its node holds, and in the end what all nodes hold. That is so
wherever it goes on, and whatever happened to nodes and links meanwhile.
"""

from kvgossip.model.ids import Key
from kvgossip.node.watches.cursor import Target
from kvgossip.sim.checkers.stale_reads import GoingBack
from kvgossip.sim.world.checker import Checker, Held, NodeState, lasting_values
from kvgossip.sim.world.disk_oracle import Ledger
from kvgossip.sim.world.disk_view import writes_in
from kvgossip.sim.world.history import History
from kvgossip.sim.world.registers import Register

LAG_MS = 20_000
"""Beyond this, a watcher and its node agree about whether a value has expired.

But if most clocks were set back since, it may have seen a value expire that the nodes show again.
"""


class WatchersSeeAll(Checker):
    def __init__(self, history: History, ledger: Ledger) -> None:
        super().__init__(history, ledger)
        self._going_back = GoingBack(history)

    def on_shown(self, watcher: str, key: Key, before: Register | None, entry: Register) -> None:
        is_older = self._going_back.is_older(watcher, key, before, entry)
        earlier = [] if before is None else writes_in(key, before)
        if is_older and not all(
            self._ledger.was_unseen(dot, write) for dot in entry.dots() for write in earlier
        ):
            raise self.fail(f"{watcher} held {before} of {key!r}, and was shown {entry}")

    def on_present(self, watcher: str, held: dict[Key, Register], rows: dict[Key, Register]) -> None:
        for key in sorted(held.keys() | rows.keys()):
            if lasting_values(held.get(key)) != lasting_values(rows.get(key)):
                raise self.fail(f"{watcher} holds {held.get(key)} of {key!r}, and its node {rows.get(key)}")

    def on_watched(
        self, watcher: str, target: Target, held: dict[Key, Held], states: list[NodeState], wall_ms: int
    ) -> None:
        for state in states:
            rows = {key: entry for key, entry in state.rows.items() if target.has(key)}
            for key in sorted(rows.keys() | held.keys()):
                shown = held[key].live if key in held else None
                entry = rows.get(key)
                looks_ms = (wall_ms, wall_ms - LAG_MS, wall_ms + LAG_MS, self._history.wall_ms())
                live = [None if entry is None else entry.live(look_ms) for look_ms in looks_ms]
                if shown not in live and (shown or any(live)):
                    raise self.fail(f"{watcher} holds {shown} of {key!r}, and {state.node} {entry}")
