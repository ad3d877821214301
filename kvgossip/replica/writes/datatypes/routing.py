"""Routes a client's change to the code that stages it.

A PUT or DELETE is routed by the kind of its key and by what the key holds now::

    a set member or a map field          element_writes.py
    a ``kv`` key that holds a counter    counter_writes.py
    a ``kv`` integer with a TTL          counter_writes.py (see ``_must_remember_ttl``)
    any other ``kv`` key                 register_writes.py
    an ``mv`` key                        register_writes.py
"""

from collections.abc import Sequence

from kvgossip.model.crdt.counter import is_integer_with_ttl
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.counters import COUNTER_FORMAT
from kvgossip.model.ids import Key, Kind, collection_of, is_collection_key, is_element
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.interface.results import NoChange, Rejected, Written
from kvgossip.replica.writes.datatypes.counter_writes import stage_counter_overwrite, stage_increment
from kvgossip.replica.writes.datatypes.element_writes import stage_element_write, try_stage_element_write
from kvgossip.replica.writes.datatypes.register_writes import stage_register_write, try_stage_kv_write
from kvgossip.replica.writes.datatypes.ttl_writes import stage_collection_touch, stage_drop, stage_touch
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import NO_CONDITION, Change, DropCollection, Increment, Touch, Write
from kvgossip.replica.writes.staging_area import NO_PREFETCH, PrefetchedRows

_KV = int(Kind.KV)
_REGISTER_KINDS = frozenset([int(Kind.KV), int(Kind.MV)])


def stage_write(
    group_commit: GroupCommit, write: Write, now: Now, digest_seed: int, prefetched: PrefetchedRows
) -> Written | NoChange | Rejected:
    """Stage a PUT or DELETE. ``prefetched`` has rows that the caller has already read from the store."""
    key = write.key
    kind = key[0]
    old_data = group_commit.find(key, prefetched)
    is_unconditional = write.condition is NO_CONDITION

    if kind not in _REGISTER_KINDS:
        if is_unconditional and is_element(key):
            written = try_stage_element_write(group_commit, write, old_data, now, prefetched)
            if written is not None:
                return written
        return stage_element_write(group_commit, write, now, prefetched)

    if kind == _KV and is_unconditional and write.context is None:
        written = try_stage_kv_write(group_commit, write, old_data, now)
        if written is not None:
            return written

    holds_counter = old_data is not None and old_data[0] == COUNTER_FORMAT  # a row starts with its format
    if holds_counter:
        return stage_counter_overwrite(group_commit, write, now, prefetched)
    _, current = group_commit.find_entry(key, {key: old_data})
    if isinstance(current, LwwRegister):
        has_ttl = current.value is not None and current.value.expires_ms != NO_TTL
        if has_ttl and is_integer_with_ttl(current):
            # Suppose that the key holds 5 until 12:00, and another node increments it concurrently. This
            # write cannot cancel that increment, which must still expire at 12:00. A register would lose
            # that time, but a counter keeps its past TTLs.
            return stage_counter_overwrite(group_commit, write, now, prefetched)
    return stage_register_write(group_commit, write, current, old_data, now, digest_seed)


def stage_increment_or_expiry(
    group_commit: GroupCommit,
    change: Increment | Touch | DropCollection,
    now: Now,
    effects: EffectQueue,
    prefetched: PrefetchedRows = NO_PREFETCH,
) -> Written | NoChange | Rejected:
    if isinstance(change, Increment):
        return stage_increment(group_commit, change, now, effects, prefetched)
    if isinstance(change, DropCollection):
        return stage_drop(group_commit, change, now)
    if is_collection_key(change.key):
        return stage_collection_touch(group_commit, change, now)
    return stage_touch(group_commit, change, now, prefetched)


def keys_read_by(changes: Sequence[Change]) -> list[Key]:
    """Return the keys to prefetch: the changed keys, and the row with the TTL of each affected set or map."""
    keys = [change.key for change in changes]
    distinct_collections = {
        collection_of(key): None for key in keys if key[0] not in _REGISTER_KINDS and is_element(key)
    }
    return [*keys, *distinct_collections]
