"""Tells a heartbeat, which only restarts a key's TTL, from a deliberate change of the TTL.

The version history must keep a deliberate change, so that it can be undone. Heartbeats are so frequent that
they would evict every earlier version if they counted as changes.
"""

from kvgossip.model.causality.hlc import Stamp, stamp_ms
from kvgossip.model.crdt.value import Value

RENEWAL_GROWTH_MAX = 1.5
"""A renewal may lengthen the TTL by this factor, which allows for clients that add jitter."""
TTL_ROUNDING_MS = 1_000
"""Equal TTLs may appear to differ by this much, because clients round expiry times to seconds."""


def is_renewal(old: Value, old_stamp: Stamp, new: Value, new_stamp: Stamp) -> bool:
    """True if ``new`` equals ``old``, or only restarts its TTL before that has run out, as a heartbeat does.

    Adding or removing a TTL is not a renewal, nor is moving the expiry to an earlier time. The TTL may grow
    only as much as jitter can explain: by the factor ``RENEWAL_GROWTH_MAX``, and by no more than the time
    between the two writes. For example:

    * A TTL of 60 seconds is set to 65 seconds, 20 seconds later. This is a renewal.
    * A TTL of 30 days is set to 40 days, an hour later. This is not, because it grew by more than an hour.
    """
    if new == old:
        return True
    # ``subsumes`` requires the same body and content type, and an expiry that is no earlier.
    if not new.expires_ms or not new.subsumes(old) or old.is_expired(stamp_ms(new_stamp)):
        return False
    old_ttl_ms = old.expires_ms - stamp_ms(old_stamp)
    new_ttl_ms = new.expires_ms - stamp_ms(new_stamp)
    interval_ms = stamp_ms(new_stamp) - stamp_ms(old_stamp)
    return new_ttl_ms <= min(old_ttl_ms * RENEWAL_GROWTH_MAX, old_ttl_ms + interval_ms + TTL_ROUNDING_MS)
