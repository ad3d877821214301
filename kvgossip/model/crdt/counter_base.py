"""Decides when the *base* of a ``kv`` counter expires: the value of the PUT to which increments are added.

The PUT has its own TTL, and the increments of all nodes have a *shared* one. Clients see a single TTL, the
one that was written last, but a later TTL must not revive a base that had already expired. Suppose that node
A puts 10 at 11:00, until 12:00. Node B has not seen that, and adds 3, until 13:00:

    B writes at   the counter                                      the 10 expires   a read at 12:30
    11:30         lives without a break                            at 13:00         13
    12:05         is emptied at 12:00, and starts again at 12:05   at 12:00         3

An ``Expiry`` tells the two apart by its history of past TTLs. In both rows, its ``at_ms`` is 13:00. Its
``previously_emptied_at`` is zero in the first row, and the timestamp of 12:00 in the second.
"""

from kvgossip.model.causality.hlc import stamp_at, stamp_ms
from kvgossip.model.crdt.counter_ttl import merge_register_ttl
from kvgossip.model.crdt.expiry import NO_TTL, Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value


def base_with_effective_ttl(base: LwwRegister, shared: Expiry) -> LwwRegister:
    """Return ``base`` with the expiry time from the table above."""
    expiry = _counter_expiry(base, shared)
    return base if expiry is None else _apply_expiry(base, expiry)


def live_base(base: LwwRegister, shared: Expiry, wall_ms: int) -> Value | None:
    """Return the base that a read at ``wall_ms`` sees, or None if it is deleted or has expired."""
    expiry = _counter_expiry(base, shared)
    if expiry is None:
        return base.live(wall_ms)
    # In the second row, B's write can reach a node whose slow clock still says 11:59. That node must read as
    # of 12:00, or it would add the old 10 to the new 3.
    read_ms = max(wall_ms, stamp_ms(expiry.previously_emptied_at))
    return _apply_expiry(base, expiry).live(read_ms)


def _counter_expiry(base: LwwRegister, shared: Expiry) -> Expiry | None:
    """Merge both TTLs into that of the whole counter. Return None if ``base`` is to stay as it is."""
    if base.value is None:
        return None  # a tombstone does not expire
    if not shared.ttl_history:
        return None  # the format of release 0.4.0 has no history, and its base keeps its own TTL
    return merge_register_ttl(shared, base)


def _apply_expiry(base: LwwRegister, expiry: Expiry) -> LwwRegister:
    value, emptied_at = base.value, expiry.previously_emptied_at
    assert value is not None, "a tombstone has no TTL"
    was_put_before = base.last_stamp < emptied_at
    # Clock skew can give "10 until 12:00" the timestamp 12:01. It still ended with the counter at 12:00.
    was_due_then = value.expires_ms != NO_TTL and stamp_at(value.expires_ms) == emptied_at
    expires_ms = stamp_ms(emptied_at) if was_put_before or was_due_then else expiry.at_ms
    return base._replace(value=value._replace(expires_ms=expires_ms))
