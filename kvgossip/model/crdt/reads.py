"""The single value that a client reads from a ``kv`` key, a set member or a map field.

Each of these is stored as a register, or as a counter once it has been incremented. A member or field also
expires with its whole set or map. For example, if a field expires at 13:00 and its map at 12:00,
``visible_element`` reports an expiry time of 12:00, and returns None from then on.
"""

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.crdt.counter import CounterEntry, Register
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, latest_sibling
from kvgossip.model.crdt.value import Value

ELEMENT_CONTENT_TYPE = "application/json"


def visible_value(
    entry: Register | CounterEntry | None, wall_ms: int, *, cutoff: Stamp = STAMP_ZERO
) -> Value | None:
    """Return the value that a read at ``wall_ms`` sees. Among a field's siblings, the latest wins.

    Writes before ``cutoff`` have expired with the enclosing set or map, and are ignored.
    """
    if entry is None:
        return None
    if isinstance(entry, LwwRegister):
        return entry.live(wall_ms)
    if isinstance(entry, MvRegister):
        latest = latest_sibling(entry, wall_ms, cutoff=cutoff)
        return None if latest is None else latest.value
    return entry.live(wall_ms, map_cutoff=cutoff)


def visible_element(entry: Register | CounterEntry, wall_ms: int, *, expiry: Expiry | None) -> Value | None:
    """Return the visible value of an element (a set member or map field).

    ``expiry`` belongs to the whole set or map. If the element has its own expiry time, the earlier one
    applies. An incremented field has a JSON content type, so that clients decode it as a number.
    """
    cutoff = STAMP_ZERO if expiry is None else expiry.read_cutoff(wall_ms)
    value = visible_value(entry, wall_ms, cutoff=cutoff)
    if value is None:
        return None
    if expiry is not None:
        value = expiry.limit_ttl(value, wall_ms)
    is_sum = isinstance(entry, CounterEntry) and entry.has_increments
    return value._replace(content_type=ELEMENT_CONTENT_TYPE) if is_sum else value
