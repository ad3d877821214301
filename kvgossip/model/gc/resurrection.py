"""Takes deleted writes out of a peer's entry, so that merging it does not resurrect them.

A node that was restored from an old backup may hold values whose tombstones all other nodes have
garbage-collected. When it sends them in anti-entropy, the receiver finds their dots (write IDs) with
``deleted_writes.py``. The sender must then lose its copies too, in one of two ways:

* If the sender pushed the entry, it awaits a response. The receiver merges ``without_deleted``, and responds
  with one of the ``ROW_*`` verdicts below.
* If the receiver fetched the entry, there is no response that could carry a verdict. The receiver merges
  ``with_tombstones``, and pushes those tombstones back.
"""

from collections.abc import Collection

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.counter import CounterEntry, Register
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling

ROW_VALID = 0
"""The sender may keep its entry."""
ROW_DELETED = 1
"""The sender must drop its entry, and nothing replaces it."""
ROW_REPLACED = 2
"""The sender must drop all or part of its entry, and fetch the replacement."""


def without_deleted(entry: Register | CounterEntry, deleted: frozenset[Dot]) -> Entry | None:
    """Return ``entry`` without the ``deleted`` writes, or None if nothing remains."""
    if isinstance(entry, LwwRegister):
        return None if entry.dot in deleted else entry
    if isinstance(entry, MvRegister):
        # The version vector still covers the omitted siblings, so a merge removes the sender's copies.
        alive = tuple(sibling for sibling in entry.siblings if sibling.dot not in deleted)
        return MvRegister(entry.version_vector, alive) if alive else None
    return _counter_without_deleted(entry, deleted)


def with_tombstones(entry: Register | CounterEntry, deleted: Collection[Dot]) -> Entry:
    """Return ``entry`` with each write in ``deleted`` replaced by a tombstone.

    A node that merges the result deletes its own copy of those writes.
    """
    if isinstance(entry, CounterEntry):
        return _counter_with_tombstones(entry, deleted)
    return _register_with_tombstones(entry, deleted)


def _register_with_tombstones(register: Register, deleted: Collection[Dot]) -> Register:
    if isinstance(register, LwwRegister):
        return register.without_value() if register.dot in deleted else register
    siblings = (
        Sibling(sibling.dot, sibling.stamp, None) if sibling.dot in deleted else sibling
        for sibling in register.siblings
    )
    return MvRegister(register.version_vector, tuple(siblings))


def _counter_with_tombstones(counter: CounterEntry, deleted: Collection[Dot]) -> CounterEntry:
    """A counter has a register for its last PUT, and a total (shard) per writer, which a delete resets."""
    register = None if counter.register is None else _register_with_tombstones(counter.register, deleted)
    shards = tuple(shard.after_reset() if shard.dot in deleted else shard for shard in counter.shards)
    return CounterEntry(register, shards, counter.expiry)


def _counter_without_deleted(counter: CounterEntry, deleted: frozenset[Dot]) -> CounterEntry | None:
    if deleted and deleted.issuperset(counter.value_dots()):
        return None  # at most a TTL is left
    # The sender will merge the rest into its own copy, and would keep any shard that is merely absent.
    return _counter_with_tombstones(counter, deleted)
