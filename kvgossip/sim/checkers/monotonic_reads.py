"""Monotonic reads: a client with a session never reads older data than before, on any node.

The checker also records the values that each client has seen disappear. They must never return, even after
their tombstones have been garbage-collected.

Values with a TTL are exempt from that second check, because nodes may disagree on when they expire.
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Key
from kvgossip.sim.checkers.stale_reads import StaleReadDetector
from kvgossip.sim.world.checker import Checker, SessionRead, dots_without_ttl
from kvgossip.sim.world.history import History
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle


class MonotonicReads(Checker):
    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._stale_reads = StaleReadDetector(history)
        self._last_read: dict[tuple[str, Key], set[Dot]] = {}
        """The dots of the values that each client last read."""
        self._seen_removed: dict[tuple[str, Key], set[Dot]] = {}
        """The dots of the values that each client has seen disappear."""

    def on_session_read(self, read: SessionRead) -> None:
        self._check_not_resurrected(read)
        before, entry = read.before, read.entry  # the client's previous and current read of the key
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
