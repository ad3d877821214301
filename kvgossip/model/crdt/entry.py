"""The union of all kinds of entry, and how two of the same kind merge.

A further kind takes a file beside ``kv.py`` and ``mv.py``, a member of ``Kind`` and of ``Entry``, and its
bytes in ``encoding.py``. Above this layer local writes (``node/write_path/``), the recount and the HTTP API have
to know it; stores and protocols do not.
"""

from kvgossip.model.crdt.counter import CounterEntry, merge_counters
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value

Entry = LwwRegister | MvRegister | CounterEntry | CollectionExpiry


def merge_entries(local: Entry | None, remote: Entry) -> Entry:
    """The join of two entries of one key. Returns the object ``mine`` exactly if ``theirs`` was no news.

    Commutative, associative, idempotent. The answer to "was this news?" is what keeps gossip from echoing.
    """
    if local is None:
        return remote
    if isinstance(local, LwwRegister) and isinstance(remote, LwwRegister):
        return local.merge(remote)
    if isinstance(local, MvRegister) and isinstance(remote, MvRegister):
        return local.merge(remote)
    if isinstance(local, CollectionExpiry):
        assert isinstance(remote, CollectionExpiry)  # the key tells what is a whole
        return local.merge(remote)
    assert not isinstance(remote, CollectionExpiry)
    return merge_counters(local, remote)


def live_values(entry: Entry, wall_ms: int) -> tuple[Value, ...]:
    """The values that a read at ``wall_ms`` sees, in order of dot."""
    live = entry.live(wall_ms)
    if live is None:
        return ()
    if isinstance(live, Value):
        return (live,)
    return tuple(sibling.value for sibling in live if sibling.value is not None)


def is_ttl_change(local: Entry | None, merged: Entry) -> bool:
    """True if ``merged`` took the place of ``mine``, and nothing has changed but when the value expires."""
    if local is None or isinstance(merged, MvRegister | CollectionExpiry):
        return False
    return local.without_touch() == merged.without_touch()
