"""Decides which metadata records the receiver of a snapshot takes from its source.

It takes only those that describe the rows, and reads them from the same state. All others, such as the
identity, the members and the account mode, belong to one node, and the receiver keeps its own.
"""

from collections.abc import Callable, Mapping

from kvgossip.errors import EncodingError
from kvgossip.model.causality.hlc import Timestamp, observe_timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.replica.gc.horizon_state import META_GC_HORIZON, META_LATEST_GC_HORIZON, GcHorizonState
from kvgossip.replica.writes.clock_omissions import META_OMISSIONS
from kvgossip.replica.writes.group_commit import META_TIMESTAMP, GroupCommit
from kvgossip.replica.writes.metadata import (
    META_CLOCK,
    META_CLOCK_BASE,
    META_HISTORY,
    META_TYPES,
    META_UNINDEXED,
    read_clock,
)


def is_copyable(get_meta: Callable[[str], bytes | None]) -> bool:
    """Return True if the rows that have these records may be copied as they are.

    A node that is behind on the GC horizon may hold deleted values, and one that is rebuilding its GC index
    has neither a complete index nor a complete node clock.
    """
    horizon = get_meta(META_GC_HORIZON)
    is_behind = horizon is None or get_meta(META_LATEST_GC_HORIZON) not in (None, horizon)
    return not is_behind and get_meta(META_UNINDEXED) is None


def plan_ingestion(
    received: Mapping[str, bytes],
    group_commit: GroupCommit,
    horizon_state: GcHorizonState,
    *,
    wall_ms: int,
    drift_ms_max: int,
) -> dict[str, bytes | None]:
    """Return the changes to this node's records. Raises ``EncodingError`` if the snapshot's do not fit."""
    if not is_copyable(received.get) or META_OMISSIONS not in received:
        raise EncodingError("the snapshot does not have the expected metadata")
    clock, horizon = read_clock(received.get), GcHorizon.decode(received[META_GC_HORIZON])
    omissions = decode_clock(received[META_OMISSIONS])
    if not clock.includes(horizon.seen):
        raise EncodingError("the node clock of the snapshot does not cover its GC horizon")
    if horizon.id < horizon_state.effective_id:
        raise EncodingError("the GC horizon of the snapshot is older than the one in effect here")
    if any(map(group_commit.writer.is_own, clock.ranges)):
        raise EncodingError("another node has written under the ID of this one")

    # A horizon that was agreed on during the transfer leaves this node behind, like a restored backup.
    heard = horizon_state.latest
    is_behind = heard.id > horizon.id
    # As in a merge, a timestamp that is too far ahead does not advance the HLC.
    source_timestamp = Timestamp(int.from_bytes(received.get(META_TIMESTAMP, b"")))
    timestamp = observe_timestamp(
        group_commit.hlc.last, source_timestamp, wall_ms=wall_ms, drift_ms_max=drift_ms_max
    )
    return {
        **{name: received[name] for name in (META_TYPES, META_HISTORY) if name in received},
        META_TIMESTAMP: max(timestamp, horizon.stable_timestamp).to_bytes(8),
        META_CLOCK: encode_clock(NodeClock()),
        META_CLOCK_BASE: encode_clock(clock),
        META_OMISSIONS: encode_clock(omissions),
        META_GC_HORIZON: horizon.encode(),
        META_LATEST_GC_HORIZON: (heard.including(horizon.seen) if is_behind else horizon).encode(),
        META_UNINDEXED: None,
    }
