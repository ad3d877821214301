"""Applies a local increment to a ``kv`` key or map field, in three steps.

1. Settle the TTL. A new counter gets the requested one, and an existing value passes its own on.
2. Choose the increment's timestamp, so that the counter expires on time even under clock skew.
3. Add the amount to this writer's shard. If the shard is older than the cutoff, counting starts again.
"""

from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.crdt.counter import CounterEntry, Register, as_counter, merge_put_ttl
from kvgossip.model.crdt.counter_shards import CounterShards, with_increment
from kvgossip.model.crdt.entry import visible_value
from kvgossip.model.crdt.expiry import NO_TTL, Expiry, TtlPeriod, timestamp_before_expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mutations import WriteEvent, explicit_no_ttl, has_overruled_touch, touch_entry
from kvgossip.model.crdt.mv_register import MvRegister, latest_sibling


def increment_counter(
    entry: Register | CounterEntry | None, amount: int, expires_ms: int, write: WriteEvent
) -> CounterEntry:
    """Apply an increment. ``expires_ms`` (or ``NO_TTL``) is used only if this creates the counter."""
    counter = _settle_ttl(entry, expires_ms, write)
    # A map field can expire by its own TTL, or with the whole map.
    expiries = [expiry for expiry in (counter.expiry, write.collection_expiry) if expiry is not None]
    timestamp = _increment_timestamp(counter.shards, expiries, write)
    cutoff = _shard_cutoff(expiries, timestamp, write)
    shards = with_increment(counter.shards, write.dot, timestamp, amount, cutoff=cutoff)
    return CounterEntry(counter.register, shards, counter.expiry)


def _settle_ttl(entry: Register | CounterEntry | None, expires_ms: int, write: WriteEvent) -> CounterEntry:
    """Return ``entry`` as a counter with the expiry that the increment is to have."""
    old = as_counter(entry)
    value = visible_value(entry, write.wall_ms, cutoff=write.collection_cutoff)
    if value is None:
        new = _start_counter(old, expires_ms, write)
    elif isinstance(old.register, MvRegister):
        new = _inherit_field_ttl(old, write)
    else:
        new = _inherit_key_ttl(old, value.expires_ms, write)
    if old.expiry is None and new.expiry is not None:
        # The counter's first expiry starts its history of TTLs.
        return CounterEntry(new.register, new.shards, new.expiry.with_ttl_history())
    return new


# -- the TTL of a new counter


def _start_counter(old: CounterEntry, expires_ms: int, write: WriteEvent) -> CounterEntry:
    """Prepare ``old``, which reads as absent, for a first increment that requests ``expires_ms``.

    Until GC, the entry still holds the old counter, and neither its data nor its TTL may carry over. The data
    can normally stay, because a DELETE has canceled it or the cutoff hides it. It is needed again if another
    node turns out to have renewed the old counter in time.
    """
    register = old.register
    if isinstance(register, LwwRegister) and _could_revive_value(old, write.wall_ms):
        register = register.without_value()
    return CounterEntry(register, old.shards, _new_expiry(old, expires_ms, write))


def _new_expiry(old: CounterEntry, expires_ms: int, write: WriteEvent) -> Expiry | None:
    leftover = old.effective_expiry()
    if expires_ms != NO_TTL:
        return write.set_ttl(leftover, expires_ms)
    if leftover is None:
        # An old TTL may still arrive from another node. If the key was deleted at 11:30, record "no TTL since
        # 11:30", so that "until 12:00", set at 11:00, loses the merge and cannot end the new counter.
        return explicit_no_ttl(old)
    # ``NO_TTL`` is 0, so only a TTL that is still running passes this test.
    if leftover.at_ms > write.wall_ms:
        # The old counter was deleted before its TTL ran out. The new one must not inherit that TTL.
        return write.set_ttl(leftover, NO_TTL)
    return leftover  # it has run out or says "never", so it cannot affect new increments


def _could_revive_value(old: CounterEntry, wall_ms: int) -> bool:
    """Return True if an expired PUT could become visible again as part of the new counter.

    A PUT follows its own TTL until the key has increments, and the counter's TTL from then on:

        11:00   Node A puts 7, until 12:00.
        11:01   Node B has not seen the 7, and touches the previous value, until 15:00.
        11:02   They merge. The PUT overrules the touch, but 15:00 is left over in ``expiry``.
        12:05   The 7 has expired, and a client adds 1. Unless the 7 is removed, the key now reads 8.

    Had B changed the TTL to "never", no TTL would be running, but the 7 would return all the same.
    """
    leftover = old.effective_expiry()
    is_ttl_running = leftover is not None and leftover.at_ms > wall_ms
    return is_ttl_running or has_overruled_touch(old)


# -- the TTL of an existing value


def _inherit_key_ttl(counter: CounterEntry, visible_expires_ms: int, write: WriteEvent) -> CounterEntry:
    """Prepare a live ``kv`` key for an increment. ``visible_expires_ms`` is what reads report now.

    If a client puts 10 at 11:00, until 12:00, and adds 3 at 11:30, all of the 13 must expire at 12:00. The
    register's TTL is therefore merged into the shared expiry. It keeps the timestamp of the PUT. With that of
    the increment, it would wrongly win over a touch that another node made at 11:15.
    """
    if counter.expiry is not None and has_overruled_touch(counter):
        return _replace_overruled_touch(counter, counter.expiry.timestamp, visible_expires_ms, write)
    # ``effective_expiry`` does the merge. If neither side has a TTL, "no TTL" is recorded instead, so that it
    # wins over an older TTL that arrives late.
    last_written_ttl = counter.effective_expiry() or explicit_no_ttl(counter)
    return CounterEntry(counter.register, counter.shards, last_written_ttl)


def _inherit_field_ttl(counter: CounterEntry, write: WriteEvent) -> CounterEntry:
    """Prepare a live map field for an increment. Among concurrent PUTs, the latest one supplies the TTL."""
    assert isinstance(counter.register, MvRegister)
    put = latest_sibling(counter.register, write.wall_ms, cutoff=write.collection_cutoff)
    if put is None or put.value is None:
        return counter
    # Fields cannot be touched, so the PUT is both the first and the last write of its TTL.
    put_ttl = TtlPeriod(
        first_timestamp=put.timestamp, last_timestamp=put.timestamp, dot=put.dot, at_ms=put.value.expires_ms
    )
    old = counter.expiry
    new = merge_put_ttl(old, put_ttl)
    if old is not None and new is not None and new != old:
        # Suppose that a +3 expired at 12:00, and a concurrent PUT of 10 lasts until 13:00. At 12:05 the field
        # reads 10, so adding 1 must give 11. Moving the shared expiry to 13:00 could revive the 3, so make
        # the cutoff of 12:00 permanent. This is safe, because no delayed touch can have renewed a field.
        new = new.with_permanent_cutoff(old.read_cutoff(write.wall_ms))
    return CounterEntry(counter.register, counter.shards, new)


def _replace_overruled_touch(
    counter: CounterEntry, touch_timestamp: Timestamp, expires_ms: int, write: WriteEvent
) -> CounterEntry:
    """Overwrite a shared expiry that was meant for an older value. For example:

        11:00   Node A puts 7, until 12:00.
        11:01   Node B has not seen the 7, and touches the value before it, until 15:00.

    After replication, the register is "7 until 12:00", which clients see, but the shared expiry is 15:00.
    Last-write-wins would pick 15:00, and the increment would change the key's TTL. So 12:00 is written again,
    with the lowest timestamp that beats B's.
    """
    backdated = write._replace(timestamp=Timestamp(touch_timestamp + 1))
    return as_counter(touch_entry(counter, expires_ms, backdated))


# -- the timestamp and the cutoff


def _increment_timestamp(shards: CounterShards, expiries: list[Expiry], write: WriteEvent) -> Timestamp:
    """Return the write's timestamp, backdated if it would escape one of the upcoming ``expiries``.

    Suppose that a counter expires at 12:00, that node A's shard is "5 at 11:00", and that A adds 1 at 11:59.
    Node B's fast clock has pulled A's timestamps to 12:01. A shard has only the timestamp of its latest
    increment, so storing "6 at 12:01" would let all 6 escape the TTL. There are two cases:

    * Normally, A stores "6 at 11:59:59.999", and all 6 expire at 12:00.
    * B may already have seen the counter expire, and have *restarted* it with a new increment. If A has
      received that, its 1 belongs to the new counter, and backdating would lose it with the old one. So A
      stores "6 at 12:01" with a snapshot of the old total, "5 at 11:00". From 12:00, reads subtract the
      snapshot, which leaves 1. If B also set a new TTL, they do so as soon as that TTL reaches A.
    """
    timestamp = write.timestamp
    for expiry in expiries:
        is_upcoming = expiry.at_ms > write.wall_ms
        if is_upcoming and not _has_restarted(shards, expiries, expiry.cutoff, write.wall_ms):
            timestamp = timestamp_before_expiry(expiry, timestamp, wall_ms=write.wall_ms)
    return timestamp


def _shard_cutoff(expiries: list[Expiry], timestamp: Timestamp, write: WriteEvent) -> Timestamp:
    """Return the cutoff for an increment at ``timestamp``. For an older shard, the caller takes a snapshot.

    After B's restart, this must be 12:00 although A's clock says 11:59, so ``timestamp`` counts as the time
    too.
    """
    passed = [expiry.cutoff for expiry in expiries if expiry.cutoff <= timestamp]
    return max([_cutoff_at(expiries, write.wall_ms), *passed])


def _has_restarted(shards: CounterShards, expiries: list[Expiry], since: Timestamp, wall_ms: int) -> bool:
    """Return True if the counter has already moved past the upcoming expiry at ``since``."""
    # The cutoff can be ahead of this node's clock. For example, B saw a field expire at 12:00 and gave it a
    # new TTL, while its map is still due at 12:00 here. A backdated increment would be hidden at once.
    if _cutoff_at(expiries, wall_ms) >= since:
        return True
    return any(shard.timestamp >= since and not shard.is_reset for shard in shards)


def _cutoff_at(expiries: list[Expiry], time_ms: int) -> Timestamp:
    """Return the timestamp below which a read at ``time_ms`` ignores increments."""
    cutoff = TIMESTAMP_ZERO
    for expiry in expiries:
        cutoff = max(cutoff, expiry.read_cutoff(time_ms))
    return cutoff
