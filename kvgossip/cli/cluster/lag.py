"""The lag of a node in words: what ``kvgossip status`` shows of the ``lag`` field of ``/v1/status``."""

from collections.abc import Iterator
from typing import Any

from kvgossip.cli.terminal.humanize import duration
from kvgossip.cli.terminal.plural import counted

_REASONS = {"bootstrap": "bootstrapping", "restore": "syncing after a restore"}
_UNITS = (("GB", 1e9), ("MB", 1e6), ("kB", 1e3))
_SOON_MS = 2_000


def describe_lag(lag: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield a row that says how much is missing, and one that says how fast it arrives."""
    yield "lag", f"{_REASONS.get(lag['reason'], 'catching up')}, {_missing(lag)}"
    yield "progress", _progress(lag)


def _missing(lag: dict[str, Any]) -> str:
    count, size = lag["missing_entries"], lag["missing_bytes"]
    if count is None:
        return "behind by an unknown number of entries"
    if count == 0:
        return "finishing the comparison with a peer"
    in_bytes = f" ({_size(size)})" if size else ""
    rounded = round(count, min(3 - len(str(count)), 0))
    return f"about {counted(rounded, 'entry', 'entries')}{in_bytes} behind"


def _progress(lag: dict[str, Any]) -> str:
    if lag["stalled_ms"]:
        return f"none for {duration(lag['stalled_ms'])}; check the peers with `kvgossip members`"
    if not lag["bytes_per_s"]:
        return "waiting for data"
    rate, remaining_ms = lag["entries_per_s"], lag["remaining_ms"]
    speed = f"{rate:,.{0 if rate >= 10 else 1}f} entries/s ({_size(lag['bytes_per_s'])}/s)"
    if remaining_ms is None:
        return speed
    return (
        f"{speed}, almost done"
        if remaining_ms < _SOON_MS
        else f"{speed}, about {duration(remaining_ms)} left"
    )


def _size(count: int) -> str:
    for unit, size in _UNITS:
        if count >= size:
            return f"{count / size:.{1 if count < 10 * size else 0}f} {unit}"
    return f"{count} B"
