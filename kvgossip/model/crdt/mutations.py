"""Applies a local PUT or DELETE to a ``kv`` key, set member or map field. All functions are pure.

Usually the entry is a register, and the write simply replaces its value. An entry that has been incremented
is a ``CounterEntry``: a register, a shard of increments per writer, and one expiry that the shards share.
A PUT affects all three, and a DELETE the first two:

                     register          shards   shared expiry   a read returns
    before           10, until 12:00   +3       12:00           13
    after PUT 7      7                 reset    never           7
    or after DELETE  tombstone         reset    12:00           nothing

The DELETE leaves the expiry in place, because increments that are still on their way from other nodes must
expire at 12:00. For the same reason, an expiry keeps a *history* of the TTLs that it has replaced. Release
0.4.0 cannot read one, so ``write.use_ttl_history`` is False until all nodes are upgraded.
"""

from kvgossip.model.causality.hlc import STAMP_ZERO
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.backdating import stamp_before_expiry
from kvgossip.model.crdt.counter import CounterEntry, Register, with_shared_ttl
from kvgossip.model.crdt.counter_shards import reset_shards
from kvgossip.model.crdt.counter_ttl import is_integer_with_ttl
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import Sibling, latest_sibling
from kvgossip.model.crdt.mv_writes import write_mv
from kvgossip.model.crdt.value import Value
from kvgossip.model.crdt.write_event import WriteEvent


def write_lww(
    entry: Register | CounterEntry | None, value: Value | None, write: WriteEvent
) -> LwwRegister | CounterEntry:
    """Apply a PUT to a last-write-wins (``kv``) key, or a DELETE if ``value`` is None."""
    written = LwwRegister(write.dot, write.stamp, value)
    if write.use_ttl_history and isinstance(entry, LwwRegister) and is_integer_with_ttl(entry):
        # Another node may be incrementing this integer. If its TTL vanished with the value, those increments
        # could outlive it. Convert it to a counter, whose TTL history keeps a record of the old TTL.
        entry = with_shared_ttl(entry)
    return _overwrite_counter(entry, written, value, write) if isinstance(entry, CounterEntry) else written


def write_element(
    entry: Register | CounterEntry | None, value: Value | None, write: WriteEvent
) -> Register | CounterEntry:
    """Apply a PUT to a set member or map field, or a DELETE if ``value`` is None.

    Only locally observed writes are superseded, which gives add-wins semantics. Adding an existing member is
    a new write too, because a concurrent DELETE would otherwise win.
    """
    register = entry.register if isinstance(entry, CounterEntry) else entry
    assert not isinstance(register, LwwRegister), "an element merges as an mv key does"
    observed = VersionVector() if register is None else register.version_vector
    stamp = write.stamp
    if value is not None and write.collection_expiry is not None:
        # A set that expires at 12:00 loses the writes stamped before 12:00. If it is 11:59, but a peer's fast
        # clock has pushed the HLC to 12:01, this write would survive. Backdate it to just before 12:00,
        # unless the value that it replaces already outlives the expiry.
        latest = None if register is None else latest_sibling(register, write.wall_ms)
        replaced = STAMP_ZERO if latest is None else latest.stamp
        stamp = stamp_before_expiry(write.collection_expiry, stamp, replaced=replaced, wall_ms=write.wall_ms)
    written, _ = write_mv(register, observed, Sibling(write.dot, stamp, value))
    return _overwrite_counter(entry, written, value, write) if isinstance(entry, CounterEntry) else written


def _overwrite_counter(
    entry: CounterEntry, register: Register, value: Value | None, write: WriteEvent
) -> CounterEntry:
    """Replace the register and cancel all observed increments. A PUT also updates any shared expiry."""
    expiry = entry.effective_expiry()
    if value is not None and expiry is not None:
        expiry = write.set_ttl(expiry, value.expires_ms)
    return CounterEntry(register, reset_shards(entry.shards), expiry)
