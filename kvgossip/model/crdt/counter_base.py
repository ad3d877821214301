"""Decides when the *base* of a ``kv`` counter expires: the value of the PUT to which increments are added.

The PUT has its own TTL, and the increments of all nodes have a *shared* one. Clients must see a single TTL,
so the two are merged into one ``Expiry``. Its ``at_ms`` comes from the TTL that was set last. If the other
TTL had run out by then, the counter was *emptied* in between, and ``previously_emptied_at`` says when.

The rule is that a base from before the counter was emptied ends at that moment, so that a later TTL cannot
revive it. Any other base ends at ``at_ms``.

Suppose that node A puts 10, until 12:00. Node B has not seen that, and adds 3, until 13:00 (``at_ms``):

    A's timestamp   B's timestamp   emptied at   the 10 expires at   a read at 12:30
    11:00           11:30           never (0)    13:00               13
    11:00           12:05           12:00        12:00               3
    12:01           12:05           12:00        12:00               3

The third row shows clock skew. A computed the expiry time from its wall clock, but timestamps come from the
hybrid logical clock, which a peer's fast clock had pulled ahead.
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
    # In the second row, B's 3 can reach a node whose slow clock still says 11:59, and counts there at once.
    # That node must treat the 10 as expired, or it would return 13, although the two never existed together.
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
    """Make ``base`` end when the counter was emptied if it existed by then, and otherwise at ``at_ms``."""
    value, emptied_at = base.value, expiry.previously_emptied_at
    assert value is not None, "a tombstone has no TTL"
    was_put_before = base.last_stamp < emptied_at
    # In the third row, the timestamp makes the base look newer. But the counter was emptied at exactly the
    # base's own expiry time, which shows that this is the TTL that ran out.
    was_due_then = value.expires_ms != NO_TTL and stamp_at(value.expires_ms) == emptied_at
    expires_ms = stamp_ms(emptied_at) if was_put_before or was_due_then else expiry.at_ms
    return base._replace(value=value._replace(expires_ms=expires_ms))
