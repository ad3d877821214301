"""Prevents a node that missed tombstone GC from resurrecting deleted data.

The GC horizon (``horizon.py``) is the set of writes that all members have seen, whose tombstones may be
collected. A node is *behind* the horizon if it lacks some of those writes, for example after a restore from
an old backup. Such a node may hold values whose tombstones all other nodes have collected. The receiver
detects these values with its node clock, which covers every write that it has applied. If the clock covers an
incoming dot, and the local entry neither contains nor supersedes it, that write was deleted.

Anti-entropy applies the rule only to senders that are behind the horizon. Nodes at the same horizon have
collected the same tombstones, so neither holds a value whose tombstone the other has collected. If such a
peer sends a covered write that is missing here, the receiver has lost the row, and accepts the write as a
repair. A *rumor* (an entry that arrives by gossip) does not show whether its sender is behind. If it seems to
hold a deleted write, the receiver skips it and requests anti-entropy.

A counter has one *shard*, a running total, per writer, and a delete *resets* the shards that it has seen.
Shards are checked like values. A counter also has a *register*, which holds its last PUT or DELETE.

A TTL can be resurrected too. Suppose that a client removes a set's TTL, and GC collects that removal. A stale
peer's copy of the TTL is then *outdated*: it was applied and canceled here, yet a merge would put it back
into effect. A set or map stores its TTL in a row of its own, a ``CollectionExpiry``. That row also keeps
earlier TTLs, so that what expired under them stays expired, and each of them can be outdated.

``node/replication/stale_filter.py`` calls ``find_deleted_dots`` on an incoming entry. If this node fetched
the entry, it merges ``with_tombstones`` of it and pushes the result back. If the sender pushed the entry,
this node merges ``without_deleted`` of it, and responds with one of the ``ROW_*`` verdicts below.
"""

from collections.abc import Callable, Collection

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.counter import CounterEntry, Register, as_counter
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.gc.outdated_expiry import counter_or_empty, find_outdated_dots

ROW_VALID = 0
"""The sender may keep its entry.

Anti-entropy returns a ``ROW_*`` value per pushed entry, in ``Given.stale_decisions`` (``wire/messages.py``).
"""
ROW_DELETED = 1
"""The sender must drop its entry, and nothing replaces it."""
ROW_REPLACED = 2
"""The sender must drop all or part of its entry, and fetch the replacement."""


def find_deleted_dots(
    local: Entry | None, remote: Entry, has_seen: Callable[[Dot], bool], *, is_rumor: bool = False
) -> frozenset[Dot]:
    """Return the writes in ``remote`` that this node has already deleted and garbage collected.

    ``has_seen`` tests a dot against the node clock. With ``is_rumor``, a counter shard is reported even if
    only some of its increments were deleted. These are never reported:

    * A touch (a later change of a value's TTL). Only the write of the value itself is checked.
    * A counter's reset shards, or a tombstone in its LWW register, because they resurrect nothing.
    * A counter's TTL, which the caller checks separately (``recreated_counter.py``).
    """
    if isinstance(remote, CollectionExpiry):
        return find_outdated_dots(local, remote, has_seen)
    if isinstance(remote, LwwRegister) and (local is None or isinstance(local, LwwRegister)):
        return _deleted_lww_dots(local, remote, has_seen)
    # An increment turns a register into a counter, so the same key can be a register on one node and a
    # counter on the other. Viewing a register as a counter without shards covers every combination.
    local_counter, remote_counter = counter_or_empty(local), as_counter(remote)
    in_shards = _deleted_shard_dots(local_counter, remote_counter, has_seen, is_rumor=is_rumor)
    in_register = _deleted_register_dots(local_counter.register, remote_counter.register, has_seen)
    return in_shards | in_register


def without_deleted(entry: Entry, deleted: frozenset[Dot]) -> Entry | None:
    """Return ``entry`` without the ``deleted`` writes, or None if nothing remains.

    If part of a counter survives, its deleted writes become tombstones instead of being left out. The sender
    will merge the result into its own copy, and a merge would keep any write that is merely absent.
    """
    if isinstance(entry, LwwRegister):
        return None if entry.dot in deleted else entry
    if isinstance(entry, MvRegister):
        alive = tuple(sibling for sibling in entry.siblings if sibling.dot not in deleted)
        return MvRegister(entry.version_vector, alive) if alive else None
    if isinstance(entry, CollectionExpiry) and entry.expiry.dot not in deleted:
        return with_tombstones(entry, deleted)  # the current TTL survives, even if earlier ones do not
    # ``value_dots`` omits the writes that only changed a TTL, which alone do not keep an entry alive.
    if deleted and deleted.issuperset(entry.value_dots()):
        return None
    return with_tombstones(entry, deleted)


def with_tombstones(entry: Entry, deleted: Collection[Dot]) -> Entry:
    """Return ``entry`` with each write in ``deleted`` replaced by a tombstone.

    A node that merges the result deletes its own copy of those writes.
    """
    if isinstance(entry, LwwRegister):
        return entry.without_value() if entry.dot in deleted else entry
    if isinstance(entry, MvRegister):
        siblings = (
            Sibling(sibling.dot, sibling.stamp, None) if sibling.dot in deleted else sibling
            for sibling in entry.siblings
        )
        return MvRegister(entry.version_vector, tuple(siblings))
    if isinstance(entry, CollectionExpiry):
        # The parts are the current TTL and the earlier ones that the row remembers. The tombstone of a TTL is
        # ``revoked()``: a "never expires" with a timestamp just above it.
        for part in entry.expiry.split_by_period():
            if part.dot in deleted:
                entry = entry.merge(CollectionExpiry(part.revoked()))
        return entry
    register = None if entry.register is None else with_tombstones(entry.register, deleted)
    assert register is None or isinstance(register, LwwRegister | MvRegister)
    shards = tuple(shard.after_reset() if shard.dot in deleted else shard for shard in entry.shards)
    return CounterEntry(register, shards, entry.expiry)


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
        return frozenset() if remote.is_tombstone else _deleted_lww_dots(local, remote, has_seen)
    seen = frozenset(dot for dot in remote.dots() if has_seen(dot))
    if not isinstance(local, MvRegister):
        return seen
    # If the local version vector still covers a sibling, a normal merge handles it.
    return frozenset(dot for dot in seen if not local.version_vector.covers(dot))


def _deleted_shard_dots(
    local: CounterEntry, remote: CounterEntry, has_seen: Callable[[Dot], bool], *, is_rumor: bool
) -> frozenset[Dot]:
    """Return the dots of the live remote shards that this node has seen but no longer stores.

    A shard can be partly deleted. Suppose that it sums increments 1 (``first_dot``) to 6 (``dot``), of which
    this node has deleted and collected 1 to 5. Merging it unchanged would restore all six.

    * In a rumor, the shard is reported, so the caller skips it and requests anti-entropy.
    * In anti-entropy, it is not reported. The caller accepts it, but subtracts the total of the first five
      increments, which GC saved (``node/gc/counter_resets.py``).
    """
    local_writers = {shard.writer for shard in local.shards}
    deleted = set()
    for shard in remote.shards:
        # A normal merge handles a writer whose shard is still stored here, and a reset shard adds nothing.
        if shard.writer in local_writers or shard.is_reset:
            continue
        if has_seen(shard.dot) or (is_rumor and has_seen(shard.first_dot)):
            deleted.add(shard.dot)
    return frozenset(deleted)
