"""Writes the expiry row of a set or map: sets or clears its TTL, or drops the collection.

Each element is a row, and one more row holds the expiry of the whole collection (``model/crdt/expiry.py``).
That row has the expiry time, and ``permanent_cutoff``: elements written before this HLC timestamp are gone
for good, even if the TTL is later extended. A *touch* (``stage_renewal``) changes the expiry time without
rewriting any element. A *drop* raises ``permanent_cutoff`` to the present, which deletes all elements with a
single write. To *stage* a change is to add it to the next commit.

As in Redis, an empty collection does not exist and cannot be given a TTL.
"""

from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO
from kvgossip.model.crdt.expiry import NO_TTL, CollectionExpiry
from kvgossip.model.crdt.expiry_writes import next_expiry
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import Key
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import NoChange, Rejected, RejectReason, Written
from kvgossip.node.write_path.collection_lookup import find_collection_expiry, has_elements, has_elements_from
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.operations import DropCollection, Touch
from kvgossip.store.interface import RowSummary


def stage_renewal(group_commit: GroupCommit, touch: Touch, now: Now) -> Written | NoChange | Rejected:
    """Change the expiry time of a collection, unless it is empty. Raises ``CorruptRowError``."""
    if not has_elements(group_commit, touch.key, now):
        return NoChange()
    return stage_collection_expiry(group_commit, touch.key, touch.expires_ms, now)


def stage_drop(group_commit: GroupCommit, drop: DropCollection, now: Now) -> Written | NoChange | Rejected:
    """Expire all earlier writes to a collection that has an expiry row. Raises ``CorruptRowError``.

    A set or map that never had a TTL has no such row. The caller deletes its elements one by one.
    """
    expiry = find_collection_expiry(group_commit, drop.key)
    # Expired elements count too, because a renewal from another node would bring them back.
    if expiry is None or not has_elements_from(group_commit, drop.key, expiry.permanent_cutoff, now):
        return NoChange()
    return stage_collection_expiry(group_commit, drop.key, NO_TTL, now, is_drop=True)


def stage_collection_expiry(
    group_commit: GroupCommit, collection: Key, at_ms: int, now: Now, *, is_drop: bool = False
) -> Written | Rejected:
    """Set a collection's expiry time, or ``NO_TTL``. ``is_drop`` also expires all earlier writes."""
    old = find_collection_expiry(group_commit, collection)
    # The expiry time is last-write-wins, so the new timestamp must exceed those in the old row.
    above = STAMP_ZERO if old is None else max(old.stamp, old.permanent_cutoff)
    dot, stamp = group_commit.writer.next_dot(), group_commit.hlc.next(now, above=above)
    if stamp > STAMP_MAX:
        return Rejected(
            RejectReason.STAMPS_EXHAUSTED, "the expiry has the highest possible timestamp (year 3000)"
        )
    # *TTL periods* record the periods that TTLs have covered, so that a renewal that arrives late can undo an
    # expiry (``model/crdt/ttl_history.py``). They are not introduced while a member may be too old to read
    # them.
    expiry = next_expiry(
        old, dot, stamp, at_ms, wall_ms=now.wall_ms, use_ttl_history=group_commit.can_use_ttl_history()
    )
    # If a dropped collection had already expired, watches need to know when. For a client that was told of
    # that expiry, the drop is not a change.
    deleted_expiry_ms = None
    if is_drop:
        if old is not None and not has_elements(group_commit, collection, now):
            deleted_expiry_ms = old.at_ms
        expiry = expiry._replace(permanent_cutoff=max(expiry.permanent_cutoff, stamp))
    row = CollectionExpiry(expiry)
    summary = None if old is None else _summary_of(group_commit, collection, CollectionExpiry(old))
    group_commit.stage_own_dot(dot)
    group_commit.stage_entry(
        collection,
        row,
        encode_entry(row),
        replaced=summary,
        source=None,
        is_local_write=True,
        is_ttl_only=not is_drop,
        deleted_expiry_ms=deleted_expiry_ms,
    )
    # Record that the data directory now has a row that release 0.2.0 cannot read.
    group_commit.formats.mark_extended_types(row)
    group_commit.hlc.use(stamp, now)  # advances the HLC, which ``next`` did not
    return Written(dot, stamp, etag="", created=False, context=None, expires_ms=row.expiry.at_ms)


def _summary_of(group_commit: GroupCommit, collection: Key, replaced: CollectionExpiry) -> RowSummary:
    """Describe the replaced row, so that the store can take it out of its Merkle tree and GC index."""
    digest = group_commit.digest_of(collection, encode_entry(replaced))
    return group_commit.summary_of(collection, replaced, digest)
