"""What the staged rows hold of a key that a client changes, and how the change is staged."""

from kvgossip.config import ENTRY_BYTES_MAX
from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO, Stamp
from kvgossip.model.crdt.counter import CounterEntry, Plain, shown_value
from kvgossip.model.crdt.expiry import CollectionExpiry, End, is_passed
from kvgossip.model.crdt.mutations import Moment
from kvgossip.model.digest import entry_digest, format_digest
from kvgossip.model.encoding.entries import decode_entry, encode_entry, written_bytes
from kvgossip.model.ids import Key, collection_of, is_element
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import Refusal, Refused, Written
from kvgossip.node.write_path.group_commit import NOTHING_AHEAD, Ahead, GroupCommit
from kvgossip.node.write_path.operations import NO_CONDITION, Condition


class Held:
    """A ``kv`` key or an element, as this node holds it. Raises ``CorruptRowError``."""

    def __init__(self, staging: GroupCommit, key: Key, now: Now, ahead: Ahead = NOTHING_AHEAD) -> None:
        self.key = key
        self.now = now
        self.whole = collection_of(key) if is_element(key) else None
        """The key of the set or map that it is in."""
        self.end = None if self.whole is None else find_end(staging, self.whole, ahead)
        """When that ends."""
        self.cut = STAMP_ZERO if self.end is None else self.end.cut(now.wall_ms)
        self.data = staging.find(key, ahead)
        entry = None if self.data is None else decode_entry(key, self.data)
        assert not isinstance(entry, CollectionExpiry), "the row of a whole is no element"
        self.entry: Plain | CounterEntry | None = entry
        self.value = shown_value(entry, now.wall_ms, cut=self.cut)
        """What a read shows now."""
        self._staging = staging

    def refusal(self, condition: Condition) -> Refused | None:
        """Why the change must not be made; None if ``condition`` holds."""
        if condition is NO_CONDITION:
            return None
        etag = None
        if self.entry is not None and self.data is not None:
            etag = self._version(self.entry, self.data)
        if condition.holds(etag, is_live=self.value is not None):
            return None
        detail = f"the key is at version {etag or 'none'} on this node; read it again before you retry"
        return Refused(Refusal.PRECONDITION_FAILED, detail)

    @property
    def is_end_passed(self) -> bool:
        """True if a write now would come after the end of its set or map, which is still ahead."""
        return self.end is not None and is_passed(self.end, self._next_stamp(), self.now.wall_ms)

    def next_moment(self) -> Moment:
        """The name and stamp of a change of this key."""
        return Moment(self._staging.writer.next_dot(), self._next_stamp(), self.now.wall_ms, self.cut)

    def stage(
        self, entry: Plain | CounterEntry, at: Moment, *, is_renewal: bool = False, expires_ms: int = 0
    ) -> Written | Refused:
        """Put ``entry`` in the place of what is held."""
        staging, key, data = self._staging, self.key, encode_entry(entry)
        if at.stamp > STAMP_MAX:
            detail = "the entry has the highest possible timestamp (year 3000)"
            return Refused(Refusal.STAMPS_EXHAUSTED, detail)
        if len(data) > max(ENTRY_BYTES_MAX, len(self.data or b"")):
            detail = f"the entry would have {len(data)} bytes: at most {ENTRY_BYTES_MAX} are allowed"
            return Refused(Refusal.ENTRY_TOO_LARGE, detail)
        mark = None
        if self.entry is not None and self.data is not None:
            mark = staging.mark_of(key, self.entry, staging.digest_of(key, self.data))
        staging.stage_own_dot(at.dot)
        staging.stage_entry(
            key, entry, data, replaced=mark, source=None, becomes_hot=True, is_renewal=is_renewal
        )
        staging.note_types()
        staging.stamps.use(at.stamp, self.now)
        etag = self._version(entry, data)
        return Written(
            at.dot, at.stamp, etag, created=self.value is None, context=None, expires_ms=expires_ms
        )

    def _next_stamp(self) -> Stamp:
        """Above all stamps of the entry, and of its set or map: a wrong clock may have made them."""
        above = STAMP_ZERO if self.entry is None else self.entry.last_stamp
        if self.end is not None:
            above = max(above, self.end.stamp, self.end.before)
        return self._staging.stamps.next(self.now, above=above)

    def _version(self, entry: Plain | CounterEntry, data: bytes) -> str:
        name = entry_digest(self._staging.seed, self.key, written_bytes(entry, data))
        return entry.version(format_digest(name), self.now.wall_ms)


def find_end(staging: GroupCommit, whole: Key, ahead: Ahead = NOTHING_AHEAD) -> End | None:
    """When a set or map ends, as the staged rows leave it. Raises ``CorruptRowError``."""
    data = staging.find(whole, ahead)
    if data is None:
        return None
    row = decode_entry(whole, data)
    assert isinstance(row, CollectionExpiry)
    return row.end
