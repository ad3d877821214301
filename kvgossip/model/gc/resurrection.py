"""Takes deleted writes out of a peer's entry, so that merging it does not resurrect them.

A node that was restored from an old backup may hold values whose tombstones all other nodes have collected.
The receiver's node clock stands in for those tombstones: if it covers A:7, but the local entry neither
contains nor supersedes that write, A:7 must have been deleted. A row that was lost to a disk fault looks
deleted too, which the caller must rule out (``replica/merging/stale_filter.py``).

The sender must then lose its copies too, in one of two ways:

* If the sender pushed the entry, it awaits a response. The receiver merges ``without_deleted``, and responds
  with one of the ``ROW_*`` verdicts below.
* If the receiver fetched the entry, there is no response that could carry a verdict. The receiver merges
  ``with_tombstones``, and pushes those tombstones back.
"""

from collections.abc import Callable, Collection

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.counter import EMPTY_COUNTER, CounterEntry, Register, as_counter
from kvgossip.model.crdt.entry import Entry, merge_entries
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister

ROW_VALID = 0
"""The sender may keep its entry."""
ROW_DELETED = 1
"""The sender must drop its entry, and nothing replaces it."""
ROW_REPLACED = 2
"""The sender must drop all or part of its entry, and fetch the replacement."""
ROW_OUTDATED = 3
"""The sender must fetch the receiver's entry, whose merge removes an old value."""


# -- finding deleted writes


def find_deleted_dots(
    local: Entry | None,
    remote: Register | CounterEntry,
    has_seen: Callable[[Dot], bool],
    *,
    include_partly_deleted: bool = False,
) -> frozenset[Dot]:
    """Return the writes in ``remote`` that this node has already deleted and garbage-collected.

    Each sibling, and each part of a counter, is tested separately. Touches are ignored.

    ``has_seen`` tests a dot against the node clock. A shard is *partly deleted* if, say, it sums increments
    1 (``first_dot``) to 6 (``dot``), and this node has deleted only 1 to 5. Merging it would restore all
    six, so the caller must skip it or subtract the deleted total (``replica/gc/counter_resets.py``).
    """
    if isinstance(remote, LwwRegister) and (local is None or isinstance(local, LwwRegister)):
        return _deleted_lww_dots(local, remote, has_seen)
    # An increment turns a register into a counter, so the same key can be a register on one node and a
    # counter on the other. Viewing a register as a counter without shards covers every combination.
    local_counter, remote_counter = counter_or_empty(local), as_counter(remote)
    deleted = set(_deleted_register_dots(local_counter.register, remote_counter.register, has_seen))
    local_writers = {shard.writer for shard in local_counter.shards}
    for shard in remote_counter.shards:
        # A normal merge handles a writer whose shard is still stored here. A reset shard is a tombstone.
        if shard.writer in local_writers or shard.is_reset:
            continue
        if has_seen(shard.dot) or (include_partly_deleted and has_seen(shard.first_dot)):
            deleted.add(shard.dot)
    return frozenset(deleted)


def find_replaced_dots(local: Entry, remote: Register | CounterEntry) -> set[Dot]:
    """Return the values in ``remote`` that do not survive its merge with ``local``."""
    return _live_dots(remote) - _live_dots(merge_entries(local, remote))


def _live_dots(entry: Entry) -> set[Dot]:
    counter = counter_or_empty(entry)
    dots = {shard.dot for shard in counter.shards if not shard.is_reset}
    if isinstance(counter.register, MvRegister):
        dots.update(sibling.dot for sibling in counter.register.siblings if sibling.value is not None)
    elif counter.register is not None and not counter.register.is_tombstone:
        dots.add(counter.register.dot)
    return dots


def counter_or_empty(entry: Entry | None) -> CounterEntry:
    """View a register or counter as a counter, and anything else as an empty one."""
    return EMPTY_COUNTER if entry is None or isinstance(entry, CollectionExpiry) else as_counter(entry)


def _deleted_lww_dots(
    local: Register | None, remote: LwwRegister, has_seen: Callable[[Dot], bool]
) -> frozenset[Dot]:
    """Return the dot of ``remote`` if it was applied here, but ``local`` neither is nor beats that write.

    A register only ever moves to a later write. If it is now absent or older than ``remote``, its row must
    have been collected in between.
    """
    is_known = isinstance(local, LwwRegister) and (local.dot == remote.dot or local.merge(remote) is local)
    return frozenset() if is_known or not has_seen(remote.dot) else frozenset((remote.dot,))


def _deleted_register_dots(
    local: Register | None, remote: Register | None, has_seen: Callable[[Dot], bool]
) -> frozenset[Dot]:
    """Return the deleted writes of a multi-value register, or of the register inside a counter."""
    if remote is None:
        return frozenset()
    if isinstance(remote, LwwRegister):
        # A tombstone inside a counter resurrects nothing.
        return frozenset() if remote.is_tombstone else _deleted_lww_dots(local, remote, has_seen)
    seen = frozenset(dot for dot in remote.dots() if has_seen(dot))
    if not isinstance(local, MvRegister):
        return seen
    # If the local version vector still covers a sibling, a normal merge handles it.
    return frozenset(dot for dot in seen if not local.version_vector.covers(dot))


# -- taking them out


def without_deleted(entry: Register | CounterEntry, deleted: frozenset[Dot]) -> Entry | None:
    """Return ``entry`` without the ``deleted`` writes, or None if nothing remains."""
    if isinstance(entry, LwwRegister):
        return None if entry.dot in deleted else entry
    if isinstance(entry, MvRegister):
        # The version vector still covers the omitted siblings, so a merge removes the sender's copies.
        alive = tuple(sibling for sibling in entry.siblings if sibling.dot not in deleted)
        return MvRegister(entry.version_vector, alive) if alive else None
    if deleted and deleted.issuperset(entry.value_dots()):
        return None  # at most a TTL is left
    # The sender will merge the rest into its own copy, and would keep any shard that is merely absent.
    return with_tombstones(entry, deleted)


def with_tombstones(entry: Register | CounterEntry, deleted: Collection[Dot]) -> Entry:
    """Return ``entry`` with each write in ``deleted`` replaced by a tombstone."""
    if not isinstance(entry, CounterEntry):
        return _register_with_tombstones(entry, deleted)
    register = None if entry.register is None else _register_with_tombstones(entry.register, deleted)
    shards = tuple(shard.after_reset() if shard.dot in deleted else shard for shard in entry.shards)
    return CounterEntry(register, shards, entry.expiry)


def _register_with_tombstones(register: Register, deleted: Collection[Dot]) -> Register:
    if isinstance(register, LwwRegister):
        return register.without_value() if register.dot in deleted else register
    return register.with_tombstones(deleted)
