"""A purge reaches every copy of a value in the version history.

The history keeps each version of a key in a *record*. A *purge*, for example of a leaked password, writes a
replicated marker that tells every node to erase the key's older values from its records. A background cleanup
does that eventually. Reads, however, must hide those values as soon as their node has the marker.
"""

from collections.abc import Iterator, Sequence

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.history.policy import purge_key
from kvgossip.model.history.record import Record
from kvgossip.model.ids import Key
from kvgossip.node.history.reader import Version
from kvgossip.sim.history.cleanup_checker import CleanupChecker
from kvgossip.sim.history.stored_records import records_on
from kvgossip.sim.world.history import History
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle, DurableBatch


class PurgedValuesStayGone(CleanupChecker):
    """Reads hide a purged value at once, and the cleanup eventually erases it from every disk."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._unreported: dict[str, set[Key]] = {}
        """The history rows of each node's last durable batch.

        The disk reports a commit slightly after it is durable, so reads may not yet reflect a purge marker in
        this batch.
        """

    def on_durable(self, durable: DurableBatch) -> None:
        self._unreported[durable.node] = {row_key for row_key, _ in durable.history_rows}

    def on_history(self, node: str, key: Key, versions: Sequence[Version], *, is_final: bool) -> None:
        if purge_key(key) not in self._unreported.get(node, ()):
            for version in versions:
                if _is_exposed(version.record, self._purged_before(node, key)):
                    raise self.fail(f"{node} shows {version.record} of {key!r} after a purge")

    def find_leftovers(self, node: str) -> Iterator[str]:
        for key, stored in records_on(self._oracle.disks[node]).items():
            before = self._purged_before(node, key)
            yield from (
                f"{record} of {key!r} after a purge" for record, _ in stored if _is_exposed(record, before)
            )

    def _purged_before(self, node: str, key: Key) -> Stamp:
        """Return the timestamp of the key's purge marker on ``node``, or zero if there is none."""
        marker = self._oracle.disks[node].non_registers.get(purge_key(key))
        return STAMP_ZERO if marker is None else marker.stamp


def _is_exposed(record: Record, purged_before: Stamp) -> bool:
    """Return True if ``record`` still has a value that the purge at ``purged_before`` should erase."""
    # ``value_stamp`` is the time of the PUT that wrote the bytes, even if the record is of a later change.
    return record.value_stamp < purged_before and record.value is not None and bool(record.value.body)
