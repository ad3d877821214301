"""Whether a client was shown something older than what it had seen before."""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.ids import Key
from kvgossip.sim.world.history import History
from kvgossip.sim.world.registers import Register, merge_registers


class StaleReadDetector:
    """Judges what clients are shown, one after the other, of each key."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._deleted: dict[tuple[str, Key], tuple[Dot, ...]] = {}
        """What a client was shown before it was shown that the key was deleted."""

    def is_older(self, client: str, key: Key, before: Register | None, entry: Register) -> bool:
        """True if ``client``, which was last shown ``before``, must not be shown ``entry``."""
        deleted = self._deleted.pop((client, key), ())
        if before is None:
            return False
        before = before.after_expiry(self._history.wall_ms())
        if entry.is_tombstone:
            self._deleted[client, key] = _dots_of_values(before)
        if before.is_tombstone:  # if it was forgotten, later writes owe it nothing
            return any(dot in deleted for dot in _dots_of_values(entry))
        if isinstance(before, MvRegister):
            return any(before.version_vector.covers(dot) and dot not in before.dots() for dot in entry.dots())
        after = entry.after_expiry(self._history.wall_ms())
        return merge_registers(before, after) != after


def _dots_of_values(entry: Register) -> tuple[Dot, ...]:
    """The writes whose values a reader sees. Another delete beside them may come and go unseen."""
    if isinstance(entry, MvRegister):
        return tuple(sibling.dot for sibling in entry.siblings if sibling.value is not None)
    return () if entry.value is None else entry.dots()
