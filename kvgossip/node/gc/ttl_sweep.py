"""Replaces the expired values of a row with tombstones, in a format that all members can read.

An expired integer is a special case. Another node may have incremented it concurrently, and that increment
must expire too when it arrives. ``sweep_entry`` therefore turns the integer into an empty counter row that
remembers the TTL.

That row stores a *TTL history*: the periods during which the key existed (``model/crdt/expiry.py``).
Release 0.4.0 cannot read it. While some member may run that release, the integer becomes a plain tombstone
instead, as it does on that member.
"""

from kvgossip.model.crdt.entry import Entry, sweep_entry
from kvgossip.node.write_path.group_commit import GroupCommit


def sweep_row(group_commit: GroupCommit, entry: Entry, expired_ms: int) -> Entry:
    """Return the entry to store, or ``entry`` itself if none of its values had expired by ``expired_ms``."""
    swept = sweep_entry(entry, expired_ms)
    has_become_counter = type(swept) is not type(entry)
    if has_become_counter:
        if not group_commit.can_use_ttl_history():
            return entry.after_expiry(expired_ms)
        # Record on disk that the data directory now has a row that older releases cannot read.
        group_commit.formats.mark_extended_types(swept)
    return swept
