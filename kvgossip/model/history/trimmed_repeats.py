"""Lets a read of a key's earlier value see across the gaps in a series of identical writes.

The history has a *record* of each write, which names the write that it replaced (its *parent*). A *repeat*
writes the value that the key already had, and its record also names the first write of that series
(``repeat_of``). To save space, the middle of a series is deleted, or *trimmed*. For five writes of B:

    written:    B1 <- B2 <- B3 <- B4 <- B5      each arrow points to the parent
    stored:     B1           ? <- B4 <- B5
    bridged:    B1 <------------- B4 <- B5

Suppose that B1 was written at 1:00, B2 at 2:00, and so on, and that a user asks for the value as of 3:30
(``until``). The read (``timeline.py``) takes the last record up to that time, B1. But it answers "unknown" if
a later record has a parent between B1 and 3:30, because that parent had replaced B1. B4's parent B3 is such a
write, although its value must have been B. *Bridging* makes two changes, in memory only:

1. B4's parent becomes B1, so that nothing appears to be missing.
2. If ``until`` is in the gap, a copy of B4 takes B1's place, so that the read returns B4's value. B1's own
   record may be gone, or show a TTL that the repeats have since renewed.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.history.record import Parent, Record, VersionId


class _Gap(NamedTuple):
    """The writes on both sides of some trimmed repeats: B1 and B4 in the example."""

    previous: VersionId
    repeat: Record


def bridge_trimmed_repeats(records: Mapping[VersionId, Record], until: Stamp) -> dict[VersionId, Record]:
    """Return a copy of ``records`` in which a read as of ``until`` finds no gap among repeats.

    Order the result by its keys, not by ``Record.id``: for 3:30, the key B1 holds the copy of B4.
    """
    bridged = dict(records)
    for previous, repeat in _find_gaps(records):
        bridged[repeat.id] = repeat._replace(parents=(Parent(previous, had_value=repeat.value is not None),))
        if previous.stamp <= until < repeat.id.stamp:
            # The copy takes over B1's position and parents. It keeps B4's ``id``, by which a revert later
            # fetches the full value from the store.
            parents = bridged[previous].parents if previous in bridged else ()
            bridged[previous] = repeat._replace(parents=parents)
    return bridged


def has_write_among_trimmed_repeats(records: Mapping[VersionId, Record], until: Stamp) -> bool:
    """True if another write falls into the same gap as ``until``, which leaves the value unknown.

    For example, the records are B1, X and B4, and ``until`` lies between X and B4. The trimmed B3 may have
    been written before or after X, so the winner is unknown.
    """
    newest = max((version for version in records if version.stamp <= until), default=None)
    if newest is None:
        return False
    return any(previous < newest and until < repeat.id.stamp for previous, repeat in _find_gaps(records))


def _find_gaps(records: Mapping[VersionId, Record]) -> Iterator[_Gap]:
    """Pair each repeat that lacks a parent with the previous stored repeat, or else the series' start."""
    last_of_series: dict[VersionId, VersionId] = {}
    for version, record in sorted(records.items()):
        first = record.repeat_of
        if first is not None:
            if any(parent.id not in records for parent in record.parents):
                yield _Gap(previous=last_of_series.get(first, first), repeat=record)
            last_of_series[first] = version
