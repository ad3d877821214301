"""Keeps a write from escaping the TTL of its counter, set or map when clocks are skewed.

A set that expires at 12:00 loses the members whose timestamps are before 12:00. Timestamps come from the
hybrid logical clock, which a peer's fast clock can pull ahead. A member that is added at 11:59 could thus be
stamped 12:01 and never expire. It is stored with the last timestamp before 12:00 instead.

The lower timestamp cannot make the write lose a merge, because increments, set members and map fields merge
by causality and not by timestamp.
"""

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_at
from kvgossip.model.crdt.expiry import NO_TTL, Expiry


def stamp_before_expiry(
    expiry: Expiry | None, stamp: Stamp, *, replaced: Stamp = STAMP_ZERO, wall_ms: int
) -> Stamp:
    """Return ``stamp``, lowered if necessary so that an upcoming expiry removes the write.

    ``replaced`` is the timestamp of the data that the write replaces, if any.
    """
    if expiry is None or expiry.at_ms == NO_TTL or expiry.at_ms <= wall_ms:
        return stamp
    last_expiring = Stamp(stamp_at(expiry.at_ms) - 1)
    if stamp <= last_expiring:
        return stamp  # the normal case: the write expires anyway
    if replaced > last_expiring:
        return stamp  # the existing data outlives the expiry, so its update does too
    if expiry.previously_emptied_at > last_expiring:
        return stamp  # a delete or a previous TTL would hide the backdated write at once
    return last_expiring
