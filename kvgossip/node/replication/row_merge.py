"""Merges a peer's entry with one local row, and works out which of the two sides has to change.

For a last-write-wins (LWW) register, the timestamp in the row's *summary* (its stored metadata) nearly always
decides, without reading the row. Ties and all other types need a full CRDT merge. Both sides can then be
outdated, for example if each has a sibling that the other lacks.
"""

from dataclasses import dataclass

from kvgossip.model.crdt.entry import Entry, is_ttl_change, merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.ids import Key
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.store.interface import RowSummary


@dataclass(slots=True)
class RowMerge:
    is_sender_outdated: bool
    """True if the result differs from what the sender has."""
    new_entry: Entry | None = None
    """The entry to store, or None if the local row stays as it is."""
    new_data: bytes = b""
    """The encoding of ``new_entry``."""
    is_ttl_only: bool = False
    """True if nothing but the TTL has changed."""


def merge_row(
    group_commit: GroupCommit,
    key: Key,
    remote: Entry,
    remote_data: bytes,
    *,
    summary: RowSummary | None,
    local: Entry | None,
    wall_ms: int,
) -> RowMerge:
    """Merge ``remote``, whose encoding is ``remote_data``, without storing the result.

    ``summary`` is None if there is no local row. Pass ``local`` if that row is already decoded.
    """
    # Only the summary of an LWW register has a timestamp. A local counter needs the full merge, because even
    # a later write does not supersede the increments that it has not seen.
    if isinstance(remote, LwwRegister) and (summary is None or summary.stamp):
        if summary is None or remote.stamp > summary.stamp:
            return RowMerge(is_sender_outdated=False, new_entry=remote, new_data=remote_data)
        if remote.stamp < summary.stamp:
            return RowMerge(is_sender_outdated=True)

    local_data = None if summary is None else group_commit.find(key)
    if local is None and local_data is not None:
        local = decode_entry(key, local_data)
    merged = merge_entries(local, remote)
    if merged is local:  # ``remote`` adds nothing
        return RowMerge(is_sender_outdated=local_data != remote_data)
    is_ttl_only = is_ttl_change(local, merged, wall_ms)
    is_sender_outdated = merged != remote
    merged_data = encode_entry(merged) if is_sender_outdated else remote_data
    return RowMerge(is_sender_outdated, merged, merged_data, is_ttl_only)
