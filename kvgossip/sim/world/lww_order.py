"""The order of ``kv`` writes, written down a second time.

The checkers must not ask the code under test which of two writes wins, so this repeats docs/PROTOCOL.md in
its own words: stamp, then replica id, then tombstone over value, then the value's bytes.
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.sim.world.registers import Register

Rank = tuple[int, int, bool, bytes, str, int, int]


def kv_rank(dot: Dot, stamp: Stamp, value: Value | None) -> Rank:
    """Greater wins."""
    body = Value(b"") if value is None else value
    return (stamp, dot.writer, value is None, body.body, body.content_type, body.expires_ms, dot.counter)


def entry_rank(entry: LwwRegister) -> Rank:
    return kv_rank(entry.dot, entry.stamp, entry.value)


def has_regressed(old: Register | None, new: LwwRegister) -> bool:
    """True if a row of a ``kv`` key was replaced by one that is lower in the order."""
    return isinstance(old, LwwRegister) and entry_rank(new) < entry_rank(old)


def contains_or_supersedes(entry: Register | None, dot: Dot, stamp: Stamp, value: Value | None) -> bool:
    """True if ``entry`` shows the effect of this write of its key, or of something that came after it.

    For ``mv`` keys this only checks that the cover has the dot. ``Causality`` judges whether the write was
    rightly superseded.
    """
    if entry is None:
        return False
    if isinstance(entry, LwwRegister):
        return entry_rank(entry) >= kv_rank(dot, stamp, value)
    return entry.version_vector.covers(dot)
