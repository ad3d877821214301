"""Passes the TTL of an existing value on to the increments that are added to it.

If a client puts 10 at 11:00, until 12:00, and adds 3 at 11:30, all of the 13 must expire at 12:00. A counter
stores the PUT and its TTL in a *register*, while the increments of all nodes have a separate TTL, the *shared
expiry*. Each increment therefore merges the register's TTL into the shared expiry (last write wins):

             register          increments   shared expiry
    before   10, until 12:00   none         none
    after    10, until 12:00   +3           12:00, set at 11:00

The TTL keeps the timestamp of the PUT. With that of the increment, it would wrongly win over a *touch* (a
change of the TTL alone, like Redis's EXPIRE) that another node made at 11:15.

After concurrent writes, this merge could have two side effects, which an increment must not have. It could
change the TTL of a key (``_replace_overruled_touch``), or revive expired increments (``inherit_field_ttl``).
"""

from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.counter import CounterEntry, as_counter
from kvgossip.model.crdt.counter_ttl import merge_put_ttl
from kvgossip.model.crdt.mv_register import MvRegister, latest_sibling
from kvgossip.model.crdt.touch import explicit_no_ttl, has_overruled_touch, touch_entry
from kvgossip.model.crdt.ttl_history import TtlPeriod
from kvgossip.model.crdt.write_event import WriteEvent


def inherit_key_ttl(counter: CounterEntry, visible_expires_ms: int, write: WriteEvent) -> CounterEntry:
    """Prepare a live ``kv`` key for an increment. ``visible_expires_ms`` is what reads report now."""
    if counter.expiry is not None and has_overruled_touch(counter):
        return _replace_overruled_touch(counter, counter.expiry.stamp, visible_expires_ms, write)
    # ``effective_expiry`` does the merge. If neither side has a TTL, "no TTL" is recorded instead, so that it
    # wins over an older TTL that arrives late.
    last_written_ttl = counter.effective_expiry() or explicit_no_ttl(counter, write)
    return CounterEntry(counter.register, counter.shards, last_written_ttl)


def inherit_field_ttl(counter: CounterEntry, write: WriteEvent) -> CounterEntry:
    """Prepare a live map field for an increment. Among concurrent PUTs, the latest one supplies the TTL."""
    assert isinstance(counter.register, MvRegister)
    # A cutoff is a timestamp below which writes are gone. This one skips PUTs that ended with the whole map.
    put = latest_sibling(counter.register, write.wall_ms, cutoff=write.collection_cutoff)
    if put is None or put.value is None:
        return counter
    # Fields cannot be touched, so the PUT is both the first and the last write of its TTL.
    put_ttl = TtlPeriod(first_stamp=put.stamp, last_stamp=put.stamp, dot=put.dot, at_ms=put.value.expires_ms)
    old = counter.expiry
    new = merge_put_ttl(old, put_ttl)
    if old is not None and new is not None and new != old:
        # Suppose that a +3 expired at 12:00, and a concurrent PUT of 10 lasts until 13:00. At 12:05 the field
        # reads 10, so adding 1 must give 11. Moving the shared expiry to 13:00 could revive the 3, so make
        # the cutoff of 12:00 permanent. This is safe, because no delayed touch can have renewed a field.
        new = new.with_permanent_cutoff(old.read_cutoff(write.wall_ms))
    return CounterEntry(counter.register, counter.shards, new)


def _replace_overruled_touch(
    counter: CounterEntry, touch_stamp: Stamp, expires_ms: int, write: WriteEvent
) -> CounterEntry:
    """Overwrite a shared expiry that was meant for an older value. For example:

        11:00   Node A puts 7, until 12:00.
        11:01   Node B has not seen the 7, and touches the value before it, until 15:00.

    After replication, the register is "7 until 12:00", which clients see, but the shared expiry is 15:00.
    Last-write-wins would pick 15:00, and the increment would change the key's TTL. So 12:00 is written again,
    with the lowest timestamp that beats B's.
    """
    backdated = write._replace(stamp=Stamp(touch_stamp + 1))
    return as_counter(touch_entry(counter, expires_ms, backdated))
