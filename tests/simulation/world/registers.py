"""LWW and multi-value registers as the checkers see them. Counters, sets and maps are checked separately.

Checkers must not rely on the code under test to decide which write wins, so ``kv_rank`` implements the
last-write-wins order independently. It follows docs/internals/protocol.md: timestamp, then writer ID, then
tombstone over value, then the bytes of the value.
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.entry import Entry, merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value

Register = LwwRegister | MvRegister
Rank = tuple[int, int, bool, bytes, str, int, int]


def as_register(entry: Entry) -> Register:
    assert isinstance(entry, LwwRegister | MvRegister), "a client has added to a register"
    return entry


def merge_registers(local: Register | None, remote: Register) -> Register:
    return as_register(merge_entries(local, remote))


def kv_rank(dot: Dot, timestamp: Timestamp, value: Value | None) -> Rank:
    """Return the sort key of a write. The greater rank wins."""
    body = Value(b"") if value is None else value
    return (timestamp, dot.writer, value is None, body.body, body.content_type, body.expires_ms, dot.counter)


def entry_rank(entry: LwwRegister) -> Rank:
    return kv_rank(entry.dot, entry.timestamp, entry.value)


def has_regressed(old: Register | None, new: LwwRegister) -> bool:
    return isinstance(old, LwwRegister) and entry_rank(new) < entry_rank(old)


def contains_or_supersedes(
    entry: Register | None, dot: Dot, timestamp: Timestamp, value: Value | None
) -> bool:
    """Return True if ``entry`` contains this write or a later one.

    For ``mv`` keys, this checks only that the version vector covers the dot. ``Causality`` decides whether
    the write was legitimately superseded.
    """
    if entry is None:
        return False
    if isinstance(entry, LwwRegister):
        return entry_rank(entry) >= kv_rank(dot, timestamp, value)
    return entry.version_vector.covers(dot)
