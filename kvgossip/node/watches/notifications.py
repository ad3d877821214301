"""Why a watch (a client's change feed) is notified of a key, and which committed rows cause that."""

from enum import IntEnum

from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.node.write_path.staged_row import StagedRow

PENDING_KEYS_MAX = 10_000
"""How many changed keys may be queued for one client. Beyond that, it is resumed from its last token."""


class ChangeReason(IntEnum):
    """Why a key is queued for delivery. If several reasons apply, the one listed first counts."""

    CHANGED = 1
    EXPIRED = 2
    """One of the key's values has expired."""
    MAYBE_CHANGED = 3
    """A resumed client may already have the current state, so the entry is checked against its token."""
    RENEWED = 4
    """A touch: the TTL changed but the value did not. Delivered only to watches that ask for it."""


def visibly_changed_keys(rows: dict[Key, StagedRow]) -> list[Key]:
    """Return the keys of a commit whose change is visible to clients.

    Every change by a client or a peer is visible. The other rows come from garbage collection, which removes,
    reindexes or rewrites them. Of those, clients see only the rewrite of a multi-value key, because it
    removes an expired sibling.
    """
    return [
        key
        for key, row in rows.items()
        if row.is_local_write
        or row.source is not None  # a change from a peer
        or row.is_ttl_only  # a new TTL for the same value
        or (row.entry is not None and not row.is_deadline_only and kind_of(key) is Kind.MV)  # a rewrite by GC
    ]
