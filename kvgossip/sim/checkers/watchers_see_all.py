"""A watch client misses no change, and never sees a key regress to an older version.

Once it has caught up, its view equals its node's data, and at the end the data of all nodes. This holds on
whichever node it resumes, and despite node and network faults.
"""

from itertools import product

from kvgossip.model.ids import Key
from kvgossip.node.watches.target import WatchTarget
from kvgossip.sim.checkers.stale_reads import StaleReadDetector
from kvgossip.sim.world.checker import Checker, NodeState, WatchedEntry, dots_without_ttl
from kvgossip.sim.world.history import History
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle
from kvgossip.sim.world.oracle.disk_view import writes_in
from kvgossip.sim.world.registers import Register

LAG_MS = 20_000
"""How long a watcher and its node may disagree on whether a value has expired.

If most wall clocks were set back, the watcher may also have seen a value expire that is now visible again.
"""


class WatchersSeeAll(Checker):
    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._stale_reads = StaleReadDetector(history)

    def on_watch_event(self, watcher: str, key: Key, before: Register | None, entry: Register) -> None:
        if not self._stale_reads.is_older(watcher, key, before, entry):
            return
        earlier_writes = [] if before is None else writes_in(key, before)
        # Tombstone GC is the exception. Suppose that only a removed node has an old write, while the others
        # delete the key and collect the tombstone. When that node returns, its write counts as new.
        for dot, earlier in product(entry.dots(), earlier_writes):
            if not self._oracle.gc_log.was_unseen_at_gc(dot, earlier):
                raise self.fail(f"{watcher} had {before} of {key!r}, and then received {entry}")

    def on_watch_caught_up(
        self, watcher: str, received: dict[Key, Register], rows: dict[Key, Register]
    ) -> None:
        """Compare the watcher's copy with its node's rows, except for values that may have expired."""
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
        """Compare the watcher's final copy with every node, including the values with a TTL.

        ``wall_ms`` is the time on the watcher's node, and ``_history.wall_ms()`` is the true time.
        """
        for state in states:
            rows = {key: entry for key, entry in state.rows.items() if target.matches(key)}
            for key in sorted(rows.keys() | received.keys()):
                delivered = received[key].live if key in received else None
                entry = rows.get(key)
                times_ms = (wall_ms, wall_ms - LAG_MS, wall_ms + LAG_MS, self._history.wall_ms())
                # The watcher must match the node at one of these times.
                allowed = [None if entry is None else entry.live(time_ms) for time_ms in times_ms]
                # Absence has two forms that compare unequal: None, and an empty tuple of siblings.
                is_absent_on_both = not delivered and not any(allowed)
                if delivered not in allowed and not is_absent_on_both:
                    raise self.fail(f"{watcher} holds {delivered} of {key!r}, and {state.node} {entry}")
