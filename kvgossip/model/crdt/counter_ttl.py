"""Combines the two places in which a counter's TTL can be stored.

A counter consists of a register, which holds its last PUT, and of increments. The register's value has a TTL,
set by the PUT or by a later *touch* (a change of the TTL alone). The increments have a *shared expiry*
(``expiry.py``). Both can be written concurrently, but a counter has only one TTL, so the later write wins.

For example, node A puts 10 until 12:00. A moment later, node B creates the same counter with an increment of
3, until 13:00. After the merge, ``with_register_ttl`` finds that 13:00 wins, and ``with_counter_ttl`` applies
that time to the 10. Reads return 13 until 13:00.

A ``TtlPeriod`` is a series of TTL writes, each made before the previous TTL ran out (``ttl_history.py``). A
PUT and its touches form one. A shared expiry lists its periods, so that a late renewal can undo an expiry,
unless it is in the *old format* of release 0.4.0, where ``ttl_history`` is empty.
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


def with_register_ttl(shared: Expiry | None, register: LwwRegister) -> Expiry | None:
    """Merge the TTL that a PUT or touch stored in ``register`` into a shared expiry."""
    if register.value is None:
        return shared
    set_by = register.touch or register
    expires_ms = register.value.expires_ms
    first = period_start(register.stamp, expires_ms)
    return with_value_ttl(shared, TtlPeriod(first, register.last_stamp, set_by.dot, expires_ms))


def with_value_ttl(shared: Expiry | None, value: TtlPeriod) -> Expiry | None:
    """Merge ``value``, the period of the register's value, into ``shared``. None means no TTL.

    The result lists periods only if ``shared`` does, because a member may still need the old format.
    """
    from_register = Expiry(value.dot, value.last, value.at_ms, permanent_cutoff=STAMP_ZERO)
    if shared is None:
        return None if value.at_ms == NO_TTL else from_register
    if shared.dot == value.dot:
        return shared  # one write set both
    if shared.ttl_history:
        return shared.merge(from_register._replace(ttl_history=(value,)))
    if not shared.loses_to(from_register):
        return shared
    # In the old format, the register's TTL replaces the shared one. That must not revive the increments that
    # had already expired when it was set, so they are marked as deleted.
    expired_before = shared.read_cutoff(stamp_ms(value.last))
    return from_register._replace(permanent_cutoff=expired_before)


def with_counter_ttl(register: LwwRegister, expiry: Expiry) -> LwwRegister:
    """Give the register's value the expiry time of its whole counter.

    If the counter has expired and was recreated since the value was written, the value ended at that expiry.
    """
    value, previously_emptied_at = register.value, expiry.previously_emptied_at
    assert value is not None, "a tombstone has no TTL"
    # With clock skew, the timestamp of a value can lie after its own expiry time.
    ended_by_own_ttl = value.expires_ms != NO_TTL and stamp_at(value.expires_ms) == previously_emptied_at
    has_ended = register.last_stamp < previously_emptied_at or ended_by_own_ttl
    expires_ms = stamp_ms(previously_emptied_at) if has_ended else expiry.at_ms
    return register._replace(value=value._replace(expires_ms=expires_ms))
