"""Counts the messages and payload bytes that a node has sent and received, by message kind.

Cross-zone bytes are also counted separately, because traffic between sites is expensive. What arrives is
also counted by the mechanism that delivered it.
"""

from collections import Counter
from dataclasses import dataclass

from kvgossip.replica.interface.effects import ArrivalPath
from kvgossip.replica.interface.status import Received
from kvgossip.replica.writes.pending_batch import MergeJob, RumorOrigin
from kvgossip.wire import messages
from kvgossip.wire.handling import Traffic

KIND_NAMES = tuple(traffic.value for traffic in Traffic)
RUMORS, ANTI_ENTROPY = ("rumors", "anti-entropy")
"""Rumors include the pushes between zones."""
_MECHANISMS = {ArrivalPath.RUMOR: RUMORS, ArrivalPath.EXCHANGE: ANTI_ENTROPY}
"""The value of each of these paths is also the kind of its messages."""


@dataclass(slots=True)
class _Totals:
    message_count: int = 0
    byte_count: int = 0


class TrafficStats:
    """Counters named ``KIND_bytes_sent``, ``KIND_messages_received`` and so on."""

    def __init__(self) -> None:
        self._sent = {kind: _Totals() for kind in KIND_NAMES}
        self._received = {kind: _Totals() for kind in KIND_NAMES}
        self._cross_zone_bytes_sent = 0
        self._cross_zone_bytes_received = 0
        self._new_counts: Counter[str] = Counter()
        self._superseded_counts: Counter[str] = Counter()
        self._duplicate_counts: Counter[str] = Counter()
        self._fetched_bytes: Counter[str] = Counter()

    def count_sent(self, message: messages.Message, size: int, *, is_cross_zone: bool) -> None:
        _count(self._sent, message, size)
        if is_cross_zone:
            self._cross_zone_bytes_sent += size

    def count_received(self, message: messages.Message, size: int, *, is_cross_zone: bool) -> None:
        _count(self._received, message, size)
        if is_cross_zone:
            self._cross_zone_bytes_received += size

    def count_merged(self, job: MergeJob) -> None:
        mechanism = _MECHANISMS[arrival_path(job)]
        new_count = job.update_count
        self._new_counts[mechanism] += new_count
        self._superseded_counts[mechanism] += len(job.lost)
        self._duplicate_counts[mechanism] += len(job.was_new) - new_count - len(job.lost) - job.rejected_count
        self._fetched_bytes[mechanism] += job.fetched_bytes

    def count_duplicate_batch(self, entry_count: int) -> None:
        self._duplicate_counts[RUMORS] += entry_count

    def count_ingested(self, entry_count: int) -> None:
        self._new_counts[ANTI_ENTROPY] += entry_count

    def received(self) -> dict[str, Received]:
        return {
            name: Received(
                entries=self._new_counts[name],
                superseded=self._superseded_counts[name],
                duplicates=self._duplicate_counts[name],
                bytes=self._received[path.value].byte_count + self._fetched_bytes[name],
            )
            for path, name in _MECHANISMS.items()
        }

    def counters(self) -> dict[str, int]:
        counters = {
            "cross_zone_bytes_sent": self._cross_zone_bytes_sent,
            "cross_zone_bytes_received": self._cross_zone_bytes_received,
        }
        for direction, table in (("sent", self._sent), ("received", self._received)):
            for kind, totals in table.items():
                counters[f"{kind}_messages_{direction}"] = totals.message_count
                counters[f"{kind}_bytes_{direction}"] = totals.byte_count
        for path, name in _MECHANISMS.items():
            counters[f"entries_by_{path.value}"] = self._new_counts[name]
        return counters


def arrival_path(job: MergeJob) -> ArrivalPath:
    return ArrivalPath.RUMOR if isinstance(job.origin, RumorOrigin) else ArrivalPath.EXCHANGE


def _count(table: dict[str, _Totals], message: messages.Message, size: int) -> None:
    totals = table[message.traffic]
    totals.message_count += 1
    totals.byte_count += size
