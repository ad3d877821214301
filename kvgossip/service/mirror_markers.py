"""Stores which source cluster feeds each mirrored prefix of this cluster.

``kvgossip mirror`` writes a *marker* at its destination before it copies anything, and checks the markers of
both clusters while it runs (``tools/mirror/acceptance.py`` has the rules). A node only stores them.

There is one replicated row per prefix and source, so two concurrent mirrors both keep their marker and see
each other. The rows borrow ``Kind.IDEMPOTENCY``, which older releases replicate and no client can address.
That keeps them out of listings, watches, exports and rollbacks.
"""

from hashlib import sha256

import msgspec

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind
from kvgossip.replica.reads.scan import Scan
from kvgossip.replica.writes.operations import Write
from kvgossip.service.caller import Caller
from kvgossip.service.errors import OperationError, Reason

MARKER_BYTES_MAX = 64 << 10
TOTAL_BYTES_MAX = 256 << 10
"""Room for about 1,500 ordinary markers. Each request reads all of them without yielding."""
_ROW_PREFIX = Key(bytes([Kind.IDEMPOTENCY]) + b"\x1fmirror/")
"""No idempotency key starts with a control character, and no change marker with this one."""


class AcceptedMirror(msgspec.Struct, frozen=True, order=True):
    """One accepted mirror of one prefix."""

    prefix: str
    source: str
    """The ID of the source cluster."""
    id: str
    """A random ID. A mirror that was replaced and is then accepted again gets a new one."""


class Marker(msgspec.Struct, frozen=True, omit_defaults=True):
    link: AcceptedMirror
    source_url: str = ""
    """The source node at the time of the acceptance, for messages."""
    upstream: tuple[AcceptedMirror, ...] = ()
    """The mirrors that feed this prefix at the source, directly or through other clusters."""
    replaced: tuple[AcceptedMirror, ...] = ()
    """The mirrors that the operator has overridden in favor of this one."""


def overlaps(prefix: str, other: str) -> bool:
    return prefix.startswith(other) or other.startswith(prefix)


def read_markers(caller: Caller) -> list[Marker]:
    """Return all markers, and add them to the caller's session."""
    scan = Scan(_ROW_PREFIX)
    markers: list[Marker] = []
    while not scan.is_done:
        for view in scan.step(caller.node.replica.rows, caller.wall_ms()).views:
            if view.value is not None:
                markers.append(msgspec.json.decode(view.value.body, type=Marker))
                caller.add_to_session(view.dots())
    return sorted(markers, key=lambda marker: marker.link)


def plan_put(caller: Caller, marker: Marker) -> Write:
    """Return the write that adds or replaces a marker. Raises ``OperationError`` if there is no room."""
    name = marker.link.prefix, marker.link.source
    others = [each for each in read_markers(caller) if (each.link.prefix, each.link.source) != name]
    if len(msgspec.json.encode([marker, *others])) > TOTAL_BYTES_MAX:
        raise OperationError(
            Reason.BAD_PARAMETER,
            f"the markers of all mirrored prefixes would exceed {TOTAL_BYTES_MAX} bytes; mirror fewer"
            " prefixes, or remove unused markers with DELETE /v1/mirrors",
            limit="mirrors_bytes_max",
            limit_value=TOTAL_BYTES_MAX,
        )
    return Write(_row_key(*name), Value(msgspec.json.encode(marker)))


def plan_delete(prefix: str, source: str) -> Write:
    return Write(_row_key(prefix, source), None)


def _row_key(prefix: str, source: str) -> Key:
    """Hash the names, because a prefix alone may be as long as a key."""
    return Key(_ROW_PREFIX + sha256(msgspec.json.encode([prefix, source])).hexdigest()[:32].encode())
