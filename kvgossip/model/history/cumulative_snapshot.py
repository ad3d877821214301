"""Finds a key's value at an earlier time, if increments or TTL renewals have changed it since its PUT.

The version history does not record these frequent operations one by one. It later saves their combined
result as one *snapshot*, which is dated at the last of them:

    10:00           PUT 10 with a TTL of a minute         recorded
    until 12:00     heartbeats renew the TTL              not recorded
    10:30           increment by 2                        not recorded
    12:00           12, expires at 12:01                  the snapshot

A read as of 11:00 returns the snapshot, because only renewals came between the two. The PUT's record would
wrongly say that the value was 10, and expired at 10:01.

Other changes of the TTL normally have their own records, but not on a node that runs release 0.4.0, or has
not yet learned that the key keeps a history. To detect those, the snapshot is compared with the PUT:

    the snapshot's body     its TTL                 the answer
    the same                renewed                 the snapshot
    the same                anything else           the PUT; unknown if records since the PUT may be missing
    incremented or erased   shortened or added      unknown
    incremented or erased   anything else           the snapshot
"""

from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.record import Record
from kvgossip.model.history.unknown_reason import UnknownReason


def read_before_snapshot(
    recorded: list[Record], snapshot: Record, complete_since: Stamp
) -> list[Record] | UnknownReason:
    """Return the version as of 11:00 in the example. ``recorded`` holds the PUT, or is empty without one.

    The caller has already answered "unknown" if the snapshot lists an increment after 11:00. Records from
    before ``complete_since`` may be missing.
    """
    old = recorded[0].value if recorded else None
    new = snapshot.value
    if snapshot.has_increments or snapshot.is_purged:
        # The PUT is no fallback here: its body lacks the increments, or an operator has erased (purged) it.
        return UnknownReason.RECORD_MISSING if _expires_sooner(new, old) else [snapshot]
    if old is None or new is None or new.body != old.body:
        # Only increments change the body. Release 0.4.0 does not list them, so they may be after 11:00.
        return UnknownReason.INCREMENTED
    if new.content_type == old.content_type and _is_ttl_kept_or_renewed(new, old):
        return [snapshot]
    # The TTL was added, shortened or removed. With a complete history, that is taken to be the operation at
    # 12:00, so the PUT still applied at 11:00.
    may_lack_earlier_change = recorded[0].id.stamp < complete_since
    return UnknownReason.RECORD_MISSING if may_lack_earlier_change else recorded


def _is_ttl_kept_or_renewed(new: Value, old: Value) -> bool:
    if not old.expires_ms:  # no TTL
        return not new.expires_ms
    return new.expires_ms >= old.expires_ms


def _expires_sooner(new: Value | None, old: Value | None) -> bool:
    """True if the TTL was shortened or newly set between ``old`` and ``new``, which no renewal does."""
    if new is None or old is None or not new.expires_ms:
        return False
    return not old.expires_ms or new.expires_ms < old.expires_ms
