"""Writes of numbers that clients add to, and of elements: PUT, DELETE, ``add`` and the touch of a key.

What each makes of an entry is in ``model/crdt/mutations.py``. Here it is staged, with what follows from it
for the set or map as a whole: a write whose stamp has passed the end moves that on, and whoever removes the
last element removes the end.
"""

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.crdt.counter import NUMBER_MAX, CounterEntry, Plain, number_of, shown_value
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mutations import added, element_replaced, renewed, replaced
from kvgossip.model.crdt.value import Value
from kvgossip.model.idempotency_record import RECEIPT_MS, IdempotencyRecord
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import Refusal, Refused, Unneeded, Written
from kvgossip.node.write_path.collection_expiry import has_elements, stage_end
from kvgossip.node.write_path.group_commit import Ahead, GroupCommit
from kvgossip.node.write_path.key_state import Held
from kvgossip.node.write_path.operations import Add, Touch, Write

PARTS_MANY = 1_000
"""With this many parts, each add to a number sends 48 kB to each member. So the log names the number."""


def stage_put(staging: GroupCommit, write: Write, now: Now, ahead: Ahead) -> Written | Unneeded | Refused:
    """PUT or DELETE an element, or a key that was added to. Raises ``CorruptRowError``."""
    key, value = write.key, write.value
    held = Held(staging, key, now, ahead)
    refused = held.refusal(write.condition)
    if refused is not None:
        return refused
    if held.whole is None:
        at = held.next_moment()
        return held.stage(replaced(held.entry, value, at), at)
    if value is None and held.value is None:
        return Unneeded()
    held = _beyond_end(staging, held)
    at = held.next_moment()
    written = held.stage(element_replaced(held.entry, value, at), at)
    end, whole = held.end, held.whole or key
    has_end = end is not None and now.wall_ms < end.at_ms
    if value is not None:
        staging.lookout.note_position(whole, key)
    if value is None and has_end and not _may_have_elements(staging, whole, now):
        stage_end(staging, whole, 0, now)
    return written


def stage_add(staging: GroupCommit, add: Add, now: Now, journal: EffectQueue) -> Written | Refused:
    """Add to a number, or answer a repeat of that. Raises ``CorruptRowError``."""
    noted = None if add.receipt is None else Held(staging, add.receipt, now)
    if noted is not None and noted.value is not None:
        receipt = IdempotencyRecord.decode(noted.value.body)
        if receipt.amount == add.amount:
            return Written(
                *(receipt.dot, receipt.stamp, receipt.etag, receipt.created, None, receipt.number),
                expires_ms=receipt.expires_ms,
            )
        detail = (
            f"this Idempotency-Key was already used with add={receipt.amount}: use a new one for each"
            " increment"
        )
        return Refused(Refusal.KEY_REUSED, detail)
    held = Held(staging, add.key, now)
    refused = held.refusal(add.condition)
    if refused is not None:
        return refused
    if held.value is not None and number_of(held.value) is None:
        detail = "the value is not an integer, so it cannot be incremented: PUT an integer first"
        return Refused(Refusal.NOT_A_NUMBER, detail)
    number = add.amount + (0 if held.value is None else number_of(held.value) or 0)
    if abs(number) > NUMBER_MAX:
        detail = f"the counter would be {number}: its absolute value can be at most {NUMBER_MAX}"
        return Refused(Refusal.OUT_OF_RANGE, detail)
    held = _beyond_end(staging, held)
    at = held.next_moment()
    entry = added(held.entry, add.amount, add.expires_ms, at)
    value = shown_value(entry, now.wall_ms, cut=held.cut)
    written = held.stage(entry, at, expires_ms=0 if value is None else value.expires_ms)
    if isinstance(written, Refused):
        return written
    if len(entry.parts) >= PARTS_MANY and len(entry.parts) > _part_count(held.entry):
        journal.log("counter-grown", key=repr(bytes(add.key[:80])), parts=len(entry.parts))
    written = written._replace(number=number)
    if noted is not None:
        _note(staging, noted, IdempotencyRecord.of(add.amount, written), now)
    return written


def stage_touch(staging: GroupCommit, touch: Touch, now: Now) -> Written | Unneeded | Refused:
    """Let a ``kv`` key expire at another time. Raises ``CorruptRowError``."""
    assert kind_of(touch.key) is Kind.KV, "no other key is renewed by itself"
    held = Held(staging, touch.key, now)
    if held.entry is None or held.value is None:
        return Unneeded()
    refused = held.refusal(touch.condition)
    if refused is not None:
        return refused
    at = held.next_moment()
    entry = renewed(held.entry, touch.expires_ms, at)
    return held.stage(entry, at, is_renewal=True, expires_ms=touch.expires_ms)


def _may_have_elements(staging: GroupCommit, whole: Key, now: Now) -> bool:
    """The removal is staged already, so another row that cannot be read must not fail it."""
    try:
        return has_elements(staging, whole, now)
    except (CorruptRowError, EncodingError):
        return True


def _part_count(entry: Plain | CounterEntry | None) -> int:
    return len(entry.parts) if isinstance(entry, CounterEntry) else 0


def _beyond_end(staging: GroupCommit, held: Held) -> Held:
    """What is held, once the end of its set or map comes after the next write.

    The stamps of a node may be ahead of its clock.
    """
    if held.whole is None or held.end is None or not held.is_end_passed:
        return held
    stage_end(staging, held.whole, held.end.at_ms, held.now)
    return Held(staging, held.key, held.now)


def _note(staging: GroupCommit, noted: Held, receipt: IdempotencyRecord, now: Now) -> None:
    at = noted.next_moment()
    noted.stage(LwwRegister(at.dot, at.stamp, Value(receipt.encode(), "", now.wall_ms + RECEIPT_MS)), at)
