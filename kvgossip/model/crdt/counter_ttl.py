"""Combines the two places in which a counter's TTL can be stored.

A counter is the value of its last PUT plus increments. The PUT is stored in a register with its own TTL, and
the increments of all nodes have a *shared expiry*. Clients see only one TTL, so the later write wins.

For example, node A puts 10 until 12:00. A moment later, node B creates the same counter with an increment of
3, until 13:00. Once both have replicated, reads return 13 until 13:00. They get there in two steps:

1. ``merge_register_ttl`` merges the PUT's 12:00 into the shared expiry, where the later 13:00 wins.
2. ``apply_expiry_to_register`` gives that time to the 10.

The losing TTL stays in the expiry's history, as a ``TtlPeriod`` from when it was set until it runs out. Had B
written only at 12:05, the history would show that the counter was emptied at 12:00, and reads would return 3.
"""

from kvgossip.model.causality.hlc import STAMP_ZERO, stamp_at, stamp_ms
from kvgossip.model.crdt.expiry import NO_TTL, Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.ttl_history import TtlPeriod, period_start
from kvgossip.model.crdt.value import parse_integer


def is_integer_with_ttl(register: LwwRegister) -> bool:
    """Return True if the register has a TTL that would also apply to increments made on other nodes."""
    value = register.value
    return value is not None and value.expires_ms != NO_TTL and parse_integer(value) is not None


def merge_register_ttl(shared: Expiry | None, register: LwwRegister) -> Expiry | None:
    """Merge the TTL of the register's value into the shared expiry. Return None if neither exists."""
    if register.value is None:
        return shared
    set_by = register.touch or register  # a touch is a later change of the PUT's TTL
    expires_ms = register.value.expires_ms
    first_stamp = period_start(register.stamp, expires_ms)
    return merge_put_ttl(shared, TtlPeriod(first_stamp, register.last_stamp, set_by.dot, expires_ms))


def merge_put_ttl(shared: Expiry | None, put_ttl: TtlPeriod) -> Expiry | None:
    """Merge the TTL of a PUT into the shared expiry. Return None if neither exists.

    This never starts a TTL history, because a node may still run release 0.4.0, which cannot read one.
    """
    put_expiry = Expiry(put_ttl.dot, put_ttl.last_stamp, put_ttl.at_ms, permanent_cutoff=STAMP_ZERO)
    if shared is None:
        return None if put_ttl.at_ms == NO_TTL else put_expiry
    if shared.dot == put_ttl.dot:
        return shared  # one write set both
    if shared.ttl_history:
        return shared.merge(put_expiry._replace(ttl_history=(put_ttl,)))
    return _merge_without_history(shared, put_expiry)


def apply_expiry_to_register(register: LwwRegister, expiry: Expiry) -> LwwRegister:
    """Give the register's value the expiry time of its whole counter.

    If the counter has expired and was recreated since the PUT, the value ended at that earlier expiry.
    """
    value, emptied_at = register.value, expiry.previously_emptied_at
    assert value is not None, "a tombstone has no TTL"
    was_put_before = register.last_stamp < emptied_at
    # With clock skew, "10 until 12:00" can have the timestamp 12:01, and so fail the test above. If the
    # counter was emptied at exactly 12:00, it was this value's own TTL that ran out.
    ended_by_own_ttl = value.expires_ms != NO_TTL and stamp_at(value.expires_ms) == emptied_at
    expires_ms = stamp_ms(emptied_at) if was_put_before or ended_by_own_ttl else expiry.at_ms
    return register._replace(value=value._replace(expires_ms=expires_ms))


def _merge_without_history(shared: Expiry, put_expiry: Expiry) -> Expiry:
    """Keep the later TTL. Increments that had expired before it was set are deleted, or they would return."""
    if not shared.loses_to(put_expiry):
        return shared
    expired_before = shared.read_cutoff(stamp_ms(put_expiry.stamp))
    return put_expiry.with_permanent_cutoff(expired_before)
