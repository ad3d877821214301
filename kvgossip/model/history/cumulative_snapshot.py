"""Answers a point-in-time read that falls into a stretch of unrecorded increments or TTL renewals.

The history does not record these frequent operations one by one. When the value is replaced or expires, it
saves their combined result as one *cumulative snapshot*, which is dated at the last of them:

    10:00           PUT "up" with a TTL of a minute       recorded
    until 12:00     heartbeats renew the TTL              not recorded
    12:00           "up", expires at 12:01                the snapshot

A read at 11:00 must return the snapshot, because the PUT's record says that the value expired at 10:01.

That is right only if nothing but renewals happened between the read and the snapshot. Other changes of the
TTL normally have their own records, but not on a node that runs release 0.4.0, or has not yet learned that
the key keeps a history. This module detects those by comparing the snapshot with the recorded value.
"""

from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.record import Record
from kvgossip.model.history.timeline import UnknownReason


def read_before_snapshot(
    recorded: list[Record], snapshot: Record, complete_since: Stamp
) -> list[Record] | UnknownReason:
    """Return the version at a time between the ``recorded`` version (one, or none) and ``snapshot``.

    The snapshot's last increment, if it names one, must not be after that time. Records from before
    ``complete_since`` may be missing.
    """
    old = recorded[0].value if recorded else None
    new = snapshot.value
    if snapshot.has_increments or snapshot.is_purged:
        # The body was changed by increments or erased by an operator, so only the TTLs can be compared.
        return UnknownReason.NOT_REACHED if _expires_sooner(new, old) else [snapshot]
    if old is None or new is None or new.body != old.body:
        # Only increments change the body. Release 0.4.0 does not note them in its snapshots.
        return UnknownReason.INCREMENTED
    if _is_only_renewed(new, old):
        return [snapshot]
    # The TTL was shortened or removed. This is attributed to the snapshot's own operation, which came after
    # the time of the read, unless the record of an earlier change may be missing.
    may_lack_earlier_change = recorded[0].id.stamp < complete_since
    return UnknownReason.NOT_REACHED if may_lack_earlier_change else recorded


def _is_only_renewed(new: Value, old: Value) -> bool:
    is_ttl_removed = old.expires_ms and not new.expires_ms
    return new.subsumes(old) and not is_ttl_removed


def _expires_sooner(new: Value | None, old: Value | None) -> bool:
    """True if the TTL was shortened or newly set between ``old`` and ``new``, which no renewal does."""
    if new is None or old is None or not new.expires_ms:
        return False
    return not old.is_expired(new.expires_ms)
