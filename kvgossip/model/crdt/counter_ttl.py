"""Makes the TTL of a PUT apply to a counter's increments too.

A counter is the value of its last PUT plus increments. The PUT is stored in a register with its own TTL, and
the increments of all nodes have a *shared* ``Expiry``. Clients see only one TTL, so the later write wins.

A later TTL must not revive expired increments. Suppose that node A adds 3 at 11:00, until 12:00. At 12:05,
node B has not seen that, and puts 10, until 13:00. A read must return 10, not 13, so the shared expiry has to
remember that it ran out at 12:00. It has two formats for that:

                              at_ms   ttl_history                permanent_cutoff
    before the merge          12:00   11:00-12:00                0
    after                     13:00   11:00-12:00, 12:05-13:00   0
    after, in 0.4.0's format  13:00   (always empty)             12:00

The history lists the *period* that each TTL covered. The gap shows that the counter expired at 12:00, so
reads ignore the increments from before then. ``permanent_cutoff`` has the same effect, but cannot be undone.

These functions keep the format that they find, and default to that of release 0.4.0. Their callers convert it
once all nodes can read a history.
"""

from kvgossip.model.causality.hlc import STAMP_ZERO, stamp_ms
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
    # A period has three times: when the TTL was first set (the PUT), when it was last set, and when it ends.
    # If clock skew stamped the PUT after that end, ``period_start`` moves the start to just before it.
    first_stamp = period_start(register.stamp, expires_ms)
    return merge_put_ttl(shared, TtlPeriod(first_stamp, register.last_stamp, set_by.dot, expires_ms))


def merge_put_ttl(shared: Expiry | None, put_ttl: TtlPeriod) -> Expiry | None:
    """Merge the TTL of a PUT into the shared expiry. Return None if neither exists."""
    put_expiry = Expiry(put_ttl.dot, put_ttl.last_stamp, put_ttl.at_ms, permanent_cutoff=STAMP_ZERO)
    if shared is None:
        return None if put_ttl.at_ms == NO_TTL else put_expiry
    if shared.dot == put_ttl.dot:
        return shared  # one write set both
    if shared.ttl_history:
        return shared.merge(put_expiry._replace(ttl_history=(put_ttl,)))
    return _merge_without_history(shared, put_expiry)


def _merge_without_history(shared: Expiry, put_expiry: Expiry) -> Expiry:
    """Keep the later TTL. Increments that had expired before it was set are deleted, or they would return."""
    if not shared.loses_to(put_expiry):
        return shared
    expired_before = shared.read_cutoff(stamp_ms(put_expiry.stamp))  # as of 12:05, it had run out at 12:00
    return put_expiry.with_permanent_cutoff(expired_before)
