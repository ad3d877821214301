"""An oracle that derives the permitted results of a read from the history of client writes.

A ``kv`` key has the value of the write with the highest timestamp. An ``mv`` key has every value that no
later write observed. Each write records the values that its client had read with the context that it sent.

An unacknowledged write may or may not have been stored. A reader is allowed, but not required, to see it and
to miss the values that it observed.
"""

from collections.abc import Iterable, Set
from dataclasses import dataclass

Timestamp = tuple[int, int]


@dataclass(frozen=True, slots=True)
class Write:
    """A PUT, or a DELETE if ``value`` is None. No value is written twice."""

    node: str
    kind: str
    key: str
    value: str | None
    timestamp: Timestamp | None
    """None if the outcome of the write is unknown."""
    observed: frozenset[str] = frozenset()
    """For an ``mv`` key, the values that the client had read with the context that it sent."""


def find_violation(writes: Iterable[Write], seen: Set[str]) -> str | None:
    """Describe how the values ``seen`` contradict the writes to one key, or return None if they do not."""
    written = list(writes)
    if written[0].kind == "kv":
        allowed = _allowed_lww_results(written)
        return None if seen in allowed else f"has {set(seen)}, not one of {allowed}"
    put = {write.value for write in written if write.value is not None}
    acknowledged = {write.value for write in written if write.value is not None and write.timestamp}
    lost = acknowledged - _observed_values(written) - seen
    if lost:
        return f"has lost {lost}"
    possible = put - _observed_values(write for write in written if write.timestamp)
    return f"has {seen - possible}, which nobody wrote or somebody replaced" if seen - possible else None


def _allowed_lww_results(writes: list[Write]) -> list[set[str]]:
    """Return every permitted result of reading a ``kv`` key."""
    last = max((write.timestamp for write in writes if write.timestamp), default=None)
    allowed = [write for write in writes if write.timestamp in (last, None)]
    values = [set() if write.value is None else {write.value} for write in allowed]
    return values if last else [set(), *values]


def _observed_values(writes: Iterable[Write]) -> set[str]:
    return {value for write in writes for value in write.observed}
