"""The guarantees for clients with a session or a watch, which hold across nodes."""

from itertools import product

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.ids import Key
from kvgossip.replica.watches.target import WatchTarget
from tests.simulation.world.checker import Checker, NodeState, SessionRead, WatchedEntry, dots_without_ttl
from tests.simulation.world.history import ClientWrite, History
from tests.simulation.world.oracle.disk_oracle import DiskOracle
from tests.simulation.world.oracle.disk_view import writes_in
from tests.simulation.world.registers import Register, merge_registers

LAG_MS = 20_000
"""How long a watcher and its node may disagree on whether a value has expired.

If most wall clocks were set back, the watcher may also have seen a value expire that is now visible again.
"""


class ReadYourWrites(Checker):
    """A session reads its last acknowledged write of a key, or something later, on every node.

    A write below the GC horizon is exempt, because it may have been deleted and collected without a trace.
    """

    def on_session_read(self, read: SessionRead) -> None:
        write = read.last_write
        if write is None or read.may_be_collected([write.dot]) or self._has_effect(read.entry, write):
            return
        raise self.fail(f"{read.client} reads {read.entry} after its own {write}")

    def _has_effect(self, entry: Register | None, write: ClientWrite) -> bool:
        if entry is None:
            return False
        if isinstance(entry, LwwRegister):
            return entry.timestamp >= write.timestamp
        return entry.version_vector.covers(write.dot)


class MonotonicReads(Checker):
    """A session never reads older data than before, on any node.

    Values that it has seen disappear must never return, even after their tombstones have been collected.
    Values with a TTL are exempt from that, because nodes may disagree on when they expire.
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._stale_reads = StaleReadDetector(history)
        self._last_read: dict[tuple[str, Key], set[Dot]] = {}
        """The dots of the values that each client last read."""
        self._seen_removed: dict[tuple[str, Key], set[Dot]] = {}
        """The dots of the values that each client has seen disappear."""

    def on_session_read(self, read: SessionRead) -> None:
        self._check_not_resurrected(read)
        before, entry = read.before, read.entry
        if entry is None:
            is_older = before is not None
        else:
            is_older = self._stale_reads.is_older(read.client, read.key, before, entry)
        # Tombstone GC is the exception. Once all nodes have applied ``before``, the key may be deleted and
        # its tombstone collected. A read may then find nothing, or an older write that a removed node has
        # brought back.
        if is_older and before is not None and not read.may_be_collected(before.dots()):
            raise self.fail(f"{read.client} had read {before} of {read.key!r}, and then {entry}")

    def _check_not_resurrected(self, read: SessionRead) -> None:
        client_key = (read.client, read.key)
        values = dots_without_ttl(read.entry)
        removed = self._seen_removed.setdefault(client_key, set())
        removed |= self._last_read.get(client_key, set()) - values
        self._last_read[client_key] = values
        if removed & values:
            raise self.fail(
                f"{read.client} had seen {removed & values} of {read.key!r} gone, and reads {read.entry}"
            )


class WatchersSeeAll(Checker):
    """A watch client misses no change, and never sees a key regress to an older version.

    Once it has caught up, its view equals its node's data, and at the end the data of all nodes. This holds
    on whichever node it resumes, and despite node and network faults.
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._stale_reads = StaleReadDetector(history)

    def on_watch_event(self, watcher: str, key: Key, before: Register | None, entry: Register) -> None:
        if not self._stale_reads.is_older(watcher, key, before, entry):
            return
        earlier_writes = [] if before is None else writes_in(key, before)
        # A write that only a forgotten node had when the tombstone was collected counts as new.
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
                allowed = [None if entry is None else entry.live(time_ms) for time_ms in times_ms]
                # Absence has two forms that compare unequal: None, and an empty tuple of siblings.
                is_absent_on_both = not delivered and not any(allowed)
                if delivered not in allowed and not is_absent_on_both:
                    raise self.fail(f"{watcher} holds {delivered} of {key!r}, and {state.node} {entry}")


class StaleReadDetector:
    """Compares the successive entries that each client receives for each key."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._deleted: dict[tuple[str, Key], tuple[Dot, ...]] = {}
        """The dots of the values that a client saw just before it saw the key deleted."""

    def is_older(self, client: str, key: Key, before: Register | None, entry: Register) -> bool:
        """Return True if ``entry`` is stale for ``client``, which last received ``before``.

        Call this once for every entry that the client receives, in order, because it remembers deletes.

        After a tombstone, only a value that the client saw deleted counts as stale. Values that have expired
        by now are compared as tombstones (``after_expiry``).
        """
        # A delete is remembered only until the client's next entry for the key.
        deleted = self._deleted.pop((client, key), ())
        if before is None:
            return False
        before = before.after_expiry(self._history.wall_ms())
        if entry.is_tombstone:
            self._deleted[client, key] = _dots_of_values(before)
        if before.is_tombstone:  # after GC, new writes need not supersede the tombstone
            return any(dot in deleted for dot in _dots_of_values(entry))
        # A sibling is stale if ``before`` had seen its dot and had already dropped it.
        if isinstance(before, MvRegister):
            return any(before.version_vector.covers(dot) and dot not in before.dots() for dot in entry.dots())
        after = entry.after_expiry(self._history.wall_ms())
        return merge_registers(before, after) != after


def _dots_of_values(entry: Register) -> tuple[Dot, ...]:
    """Return the dots of visible values. Tombstone siblings can come and go unnoticed."""
    if isinstance(entry, MvRegister):
        return tuple(sibling.dot for sibling in entry.siblings if sibling.value is not None)
    return () if entry.value is None else entry.dots()
