"""Monotonic reads: a client with a session never reads older data than before, on any node.

The checker also records the values that each client has seen disappear. They must never return, even after
their tombstones have been garbage-collected.
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Key
from kvgossip.sim.checkers.stale_reads import StaleReadDetector
from kvgossip.sim.world.checker import Checker, SessionRead, dots_without_ttl
from kvgossip.sim.world.disk_oracle import DiskOracle
from kvgossip.sim.world.history import History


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
        before, entry = read.before, read.entry
        is_older = before is not None
        if entry is not None:
            is_older = self._stale_reads.is_older(read.client, read.key, before, entry)
        # After a tombstone has been collected, an older write that no node had seen may still arrive, for
        # example from a removed member.
        if is_older and before is not None and not read.may_be_collected(before.dots()):
            raise self.fail(f"{read.client} had read {before} of {read.key!r}, and then {entry}")

    def _check_not_resurrected(self, read: SessionRead) -> None:
        client_key, values = (read.client, read.key), dots_without_ttl(read.entry)
        removed = self._seen_removed.setdefault(client_key, set())
        removed |= self._last_read.get(client_key, set()) - values
        self._last_read[client_key] = values
        if removed & values:
            raise self.fail(
                f"{read.client} had seen {removed & values} of {read.key!r} gone, and reads {read.entry}"
            )
