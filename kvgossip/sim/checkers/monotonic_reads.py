"""A client with a session is never shown something older than it has read, on any node.

It remembers which values each client has seen gone. None of them may come back, whatever was forgotten since.
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Key
from kvgossip.sim.checkers.stale_reads import GoingBack
from kvgossip.sim.world.checker import Checker, Visit, lasting_values
from kvgossip.sim.world.disk_oracle import Ledger
from kvgossip.sim.world.history import History


class MonotonicReads(Checker):
    def __init__(self, history: History, ledger: Ledger) -> None:
        super().__init__(history, ledger)
        self._going_back = GoingBack(history)
        self._shown: dict[tuple[str, Key], set[Dot]] = {}
        """The values that a client was shown last."""
        self._gone: dict[tuple[str, Key], set[Dot]] = {}
        """Those that it has seen gone."""

    def on_visited(self, visit: Visit) -> None:
        self._check_returned(visit)
        before, entry = visit.before, visit.entry
        is_older = before is not None
        if entry is not None:
            is_older = self._going_back.is_older(visit.client, visit.key, before, entry)
        # After a delete was forgotten, an older write may come that nobody had seen: of a member that was
        # forgotten, too.
        if is_older and before is not None and not visit.may_forget(before.dots()):
            raise self.fail(f"{visit.client} had read {before} of {visit.key!r}, and then {entry}")

    def _check_returned(self, visit: Visit) -> None:
        place, values = (visit.client, visit.key), lasting_values(visit.entry)
        gone = self._gone.setdefault(place, set())
        gone |= self._shown.get(place, set()) - values
        self._shown[place] = values
        if gone & values:
            raise self.fail(
                f"{visit.client} had seen {gone & values} of {visit.key!r} gone, and reads {visit.entry}"
            )
