"""A node's lag estimate as a part of ``/v1/status`` and of ``/metrics``.

A node is *behind* while it knows that its peers have entries that it lacks: during a bootstrap, after a
restore, or after missing writes. Otherwise its ``lag`` is None.
"""

from collections.abc import Iterator
from math import nan

from kvgossip.api.http.response import Json
from kvgossip.model.health import HealthProblem
from kvgossip.model.ids import format_id
from kvgossip.replica.interface.status import Lag, LagReason, Stall

_NOT_BEHIND = Lag(LagReason.REPLICATION, 0, 0, 0, 0, 0.0, 0.0, 0, 0)


def lag_json(lag: Lag | None) -> Json:
    if lag is None:
        return None
    return {
        "reason": lag.reason.value,
        "missing_entries": lag.missing_entries,
        "missing_bytes": lag.missing_bytes,
        "received_entries": lag.received_entries,
        "received_bytes": lag.received_bytes,
        "entries_per_s": round(lag.entries_per_s, 2),
        "bytes_per_s": round(lag.bytes_per_s),
        "remaining_ms": lag.remaining_ms,
        "stalled_ms": lag.stalled_ms,
    }


def stall_json(stall: Stall) -> Json:
    """Describe a stall without its key, which an account that only observes may not be allowed to see."""
    return {
        "name": stall.name,
        "replica": format_id(stall.replica),
        "cause": stall.cause.value,
        "stalled_ms": stall.stalled_ms,
    }


def reported_problems(announced: tuple[str, ...], *, is_stalled: bool) -> tuple[str, ...]:
    """Return a node's health problems for an operator. They include a stall, which is not gossiped."""
    return tuple(sorted((*announced, HealthProblem.REPLICATION_STALLED))) if is_stalled else announced


def lag_gauges(lag: Lag | None) -> Iterator[tuple[str, str, float]]:
    """Yield the name, help text and value of each gauge. All are 0 on a node that is not behind."""
    yield "behind", "1 while the node is known to be behind its peers.", int(lag is not None)
    lag = lag or _NOT_BEHIND
    yield (
        "catch_up_missing_entries",
        "Estimated number of entries that the node has yet to receive; NaN if unknown.",
        nan if lag.missing_entries is None else lag.missing_entries,
    )
    yield (
        "catch_up_missing_bytes",
        "Estimated uncompressed size of the missing entries; NaN if unknown.",
        nan if lag.missing_bytes is None else lag.missing_bytes,
    )
    yield "catch_up_entries_per_second", "Rate at which missing entries arrive.", lag.entries_per_s
    yield "catch_up_bytes_per_second", "Rate at which missing data arrives, uncompressed.", lag.bytes_per_s
    yield (
        "catch_up_remaining_seconds",
        "Estimated time until the node has caught up; NaN if unknown.",
        nan if lag.remaining_ms is None else lag.remaining_ms / 1_000,
    )
    yield (
        "catch_up_stalled_seconds",
        "How long a node that is behind has received nothing; 0 while it makes progress.",
        lag.stalled_ms / 1_000,
    )
