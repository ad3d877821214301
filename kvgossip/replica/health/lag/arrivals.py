"""Measures how late the writes in committed rows have arrived, for the replication lag histogram.

A peer's row need not bring a write. A sweep, the expiry of a set or map, and a correction by the stale filter
all rewrite a row under the dots and timestamps that it had. So a row counts only if it has a dot that the
node clock lacked before the commit, and its lag is the age of the latest such write.

The tombstone of a value that this node never received has a new dot, and looks exactly like a delete. It
counts as the write that the node missed.
"""

from collections.abc import Iterable

from kvgossip.model.causality.hlc import LOGICAL_BITS, TIMESTAMP_ZERO, Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.replica.writes.pending_batch import StagedRow


def arrival_lags_ms(rows: Iterable[StagedRow], applied: NodeClock, wall_ms: int) -> list[int]:
    """Return the lag, at least 0, of each row from a peer that has a write which ``applied`` lacks."""
    lags_ms = []
    for row in rows:
        entry = row.entry
        if not row.source or entry is None:
            continue
        # The common case needs no lookup, because an expiry never leaves a value in such a register.
        if type(entry) is LwwRegister and entry.value is not None:
            timestamp = entry.timestamp if entry.touch is None else entry.last_timestamp
        elif not (timestamp := _latest_new_timestamp(entry, applied)):
            continue
        lag_ms = wall_ms - (timestamp >> LOGICAL_BITS)
        lags_ms.append(lag_ms if lag_ms > 0 else 0)
    return lags_ms


def _latest_new_timestamp(entry: Entry, applied: NodeClock) -> Timestamp:
    """Return the timestamp of the latest write or TTL change that ``applied`` lacks, or else zero."""
    latest = TIMESTAMP_ZERO
    if isinstance(entry, LwwRegister):
        if entry.touch is not None and not applied.covers(entry.touch.dot):
            return entry.last_timestamp
        return latest if applied.covers(entry.dot) else entry.timestamp
    if isinstance(entry, MvRegister):
        for sibling in entry.siblings:
            if sibling.timestamp > latest and not applied.covers(sibling.dot):
                latest = sibling.timestamp
        return latest
    if isinstance(entry, CounterEntry):
        if entry.register is not None:
            latest = _latest_new_timestamp(entry.register, applied)
        for shard in entry.shards:
            if shard.timestamp > latest and not applied.covers(shard.dot):
                latest = shard.timestamp
    expiry = entry.expiry
    if expiry is not None and expiry.timestamp > latest and not applied.covers(expiry.dot):
        return expiry.timestamp
    return latest
