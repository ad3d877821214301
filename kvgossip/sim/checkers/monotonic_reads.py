"""A client with a session is never shown something older than it has read, on any node.

It remembers which values each client has seen gone. None of them may come back, whatever was forgotten since.
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Key
from kvgossip.sim.checkers.stale_reads import StaleReadDetector
from kvgossip.sim.world.checker import Checker, SessionRead, dots_without_ttl
from kvgossip.sim.world.disk_oracle import DiskOracle
from kvgossip.sim.world.history import History


class MonotonicReads(Checker):
    def __init__(self, history: History, ledger: DiskOracle) -> None:
        super().__init__(history, ledger)
        self._stale_reads = StaleReadDetector(history)
        self._last_read: dict[tuple[str, Key], set[Dot]] = {}
        """The values that a client was shown last."""
        self._seen_removed: dict[tuple[str, Key], set[Dot]] = {}
        """Those that it has seen gone."""

    def on_session_read(self, read: SessionRead) -> None:
        self._check_not_resurrected(read)
        before, entry = read.before, read.entry
        is_older = before is not None
        if entry is not None:
            is_older = self._stale_reads.is_older(read.client, read.key, before, entry)
        # After a delete was forgotten, an older write may come that nobody had seen: of a member that was
        # forgotten, too.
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
