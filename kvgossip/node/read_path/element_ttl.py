"""Separates the TTL of an element (a set member or map field) from the TTL of its set or map.

A read reports the earlier of the two. Whatever copies or rewrites an element needs them apart: if a member
took over its set's TTL of one minute, it would still expire then after the set had been renewed for a day.
"""

from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.reads import visible_value
from kvgossip.model.crdt.value import Value
from kvgossip.node.read_path.view import View


def with_own_ttl(view: View, wall_ms: int) -> Value:
    """Return the value of a live element with its own expiry time, ignoring that of its collection.

    ``view`` is the result of a read: the stored ``entry``, and the ``value`` that a client would see.
    """
    assert view.value is not None
    assert not isinstance(view.entry, CollectionExpiry)
    if view.collection_expiry is None:
        return view.value
    # Writes below the cutoff timestamp were removed by an earlier expiry or delete of the collection.
    own = visible_value(view.entry, wall_ms, cutoff=view.collection_expiry.read_cutoff(wall_ms))
    if own is None:  # it has expired since the view was read
        return view.value
    return view.value._replace(expires_ms=own.expires_ms)
