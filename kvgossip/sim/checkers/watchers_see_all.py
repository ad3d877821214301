"""A client that follows changes is shown no key going back, and misses nothing.

When it was shown everything, it holds what its node holds, and in the end what all nodes hold. That is so
wherever it goes on, and whatever happened to nodes and links meanwhile.
"""

from kvgossip.model.ids import Key
from kvgossip.node.watches.cursor import WatchTarget
from kvgossip.sim.checkers.stale_reads import StaleReadDetector
from kvgossip.sim.world.checker import Checker, NodeState, WatchedEntry, dots_without_ttl
from kvgossip.sim.world.disk_oracle import DiskOracle
from kvgossip.sim.world.disk_view import writes_in
from kvgossip.sim.world.history import History
from kvgossip.sim.world.registers import Register

LAG_MS = 20_000
"""Beyond this, a watcher and its node agree about whether a value has expired.

But if most clocks were set back since, it may have seen a value expire that the nodes show again.
"""


class WatchersSeeAll(Checker):
    def __init__(self, history: History, ledger: DiskOracle) -> None:
        super().__init__(history, ledger)
        self._stale_reads = StaleReadDetector(history)

    def on_watch_event(self, watcher: str, key: Key, before: Register | None, entry: Register) -> None:
        is_older = self._stale_reads.is_older(watcher, key, before, entry)
        earlier = [] if before is None else writes_in(key, before)
        if is_older and not all(
            self._oracle.was_unseen_at_gc(dot, write) for dot in entry.dots() for write in earlier
        ):
            raise self.fail(f"{watcher} held {before} of {key!r}, and was shown {entry}")

    def on_watch_caught_up(
        self, watcher: str, received: dict[Key, Register], rows: dict[Key, Register]
    ) -> None:
        for key in sorted(received.keys() | rows.keys()):
            if dots_without_ttl(received.get(key)) != dots_without_ttl(rows.get(key)):
                raise self.fail(
                    f"{watcher} holds {received.get(key)} of {key!r}, and its node {rows.get(key)}"
                )

    def on_watch_finished(
        self,
        watcher: str,
        target: WatchTarget,
        received: dict[Key, WatchedEntry],
        states: list[NodeState],
        wall_ms: int,
    ) -> None:
        for state in states:
            rows = {key: entry for key, entry in state.rows.items() if target.matches(key)}
            for key in sorted(rows.keys() | received.keys()):
                delivered = received[key].live if key in received else None
                entry = rows.get(key)
                times_ms = (wall_ms, wall_ms - LAG_MS, wall_ms + LAG_MS, self._history.wall_ms())
                live = [None if entry is None else entry.live(time_ms) for time_ms in times_ms]
                if delivered not in live and (delivered or any(live)):
                    raise self.fail(f"{watcher} holds {delivered} of {key!r}, and {state.node} {entry}")
