"""Counts this node's create-if-absent writes that lost to a concurrent one on another node.

Redis users build locks on ``SET NX``, but here it can succeed on two nodes at once. An LWW register does not
record what its writer had seen, so NX values are tagged with ``NX_CONTENT_TYPE``. If a remote NX value
replaces a live local one, the two writes must have been concurrent: a node that had seen the local value
would have refused the NX write. Map fields need no tag, because their concurrent writes become siblings.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, latest_sibling
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE
from kvgossip.model.ids import Key
from kvgossip.replica.interface.effects import Event
from kvgossip.replica.writes.pending_batch import StagedRow
from kvgossip.store.interface import RowChange

NX_CONTENT_TYPE = f"{DEFAULT_CONTENT_TYPE}; nx=1"
TRACKED_MAX = 32_768
"""Only this many of the latest writes are tracked."""
_REASON = (
    "two nodes accepted an NX write of this key, and both clients were told that it succeeded: SET NX is not"
    " a lock; further cases are only counted"
)


class NxConflicts:
    def __init__(self, log: Callable[[Event], None]) -> None:
        self.lost_count = 0
        self._log = log
        self._tracked: OrderedDict[Key, tuple[Dot, int]] = OrderedDict()
        """The dot and expiry time of each tracked write."""

    def track(self, key: Key, dot: Dot, expires_ms: int) -> None:
        """Start tracking an NX write. Call this once it is durable."""
        self._tracked[key] = dot, expires_ms
        if len(self._tracked) > TRACKED_MAX:
            self._tracked.popitem(last=False)

    def handle_committed(self, changes: Iterable[RowChange]) -> None:
        for row in changes if self._tracked else ():
            if row.key in self._tracked and isinstance(row, StagedRow):
                self._check_for_conflict(row.key, row.entry)

    def _check_for_conflict(self, key: Key, entry: Entry | None) -> None:
        """Compare the committed ``entry`` with the tracked write. Stop tracking it if it was replaced."""
        dot, expires_ms = self._tracked[key]
        # A key that has been incremented keeps its last assigned value in a register inside the counter.
        entry = entry.register if isinstance(entry, CounterEntry) else entry
        has_lost = False
        if isinstance(entry, LwwRegister):
            if entry.dot == dot and entry.value is not None:
                # The tracked write is still current, but its TTL may have changed.
                self._tracked[key] = dot, entry.value.expires_ms
                return
            # Another writer's NX value is a conflict, unless the tracked value had expired before that write
            # was made. An ``expires_ms`` of 0 means no expiry.
            is_nx = entry.value is not None and entry.value.content_type == NX_CONTENT_TYPE
            has_lost = (
                is_nx
                and entry.dot.writer != dot.writer
                and not 0 < expires_ms <= timestamp_ms(entry.timestamp)
            )
        elif isinstance(entry, MvRegister) and any(sibling.dot == dot for sibling in entry.siblings):
            # A map field: reads return the latest sibling, so the write has lost if that is another one.
            latest = latest_sibling(entry, 0)
            if latest is not None and latest.dot == dot:
                return
            has_lost = True
        del self._tracked[key]
        self.lost_count += has_lost
        if has_lost and self.lost_count == 1:
            # Drop the key's namespace byte. A zero byte separates a map's name from the field.
            name = key[1:].replace(b"\0", b" ").decode()
            self._log(Event("nx-write-lost", {"key": name, "reason": _REASON}))
