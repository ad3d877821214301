"""Lets a point-in-time read see across the gaps in a series of identical writes.

A *repeat* is a write of the value that the key already had. Its history record names the first write of that
series (``repeat_of``), and the directly replaced write (the *parent*). To save space, the middle of a series
is *trimmed* (``version_limit.py``). Take five writes of the value B, and a read as of timestamp ``until``:

    written:                          B1 <- B2 <- B3 <- B4 <- B5      each arrow points to the parent
    stored:                           B1           ? <- B4 <- B5
    bridged:                          B1 <------------- B4 <- B5
    bridged, if B1 <= until < B4:   (B4) <------------- B4 <- B5      (B4) is B4's record under B1's ID

A missing parent normally makes the value in the gap unknown, but here the value must have been B. A read in
the gap looks up B1, whose own record may have expired, so a copy of B4's record supplies the value.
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
    """Return a copy of ``records`` that is bridged as in the diagram above.

    If ``until`` is in a gap, a copy of B4's record takes B1's place, even if B1 is stored: the repeats may
    have renewed the TTL, so B1's value could look expired when it was not. The copy keeps B4's ``id``, by
    which the caller loads the full value. It takes over B1's parents, or has none if B1's record is gone.
    """
    bridged = dict(records)
    for previous, repeat in _find_gaps(records):
        bridged[repeat.id] = repeat._replace(parents=(Parent(previous, had_value=repeat.value is not None),))
        if previous.stamp <= until < repeat.id.stamp:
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
