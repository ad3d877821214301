"""Metadata records that mark a data directory as holding data that an older release cannot read.

A marker is committed together with the first such row. For example, the first counter sets ``META_TYPES``.
While a marker is absent, components such as GC and watches skip their lookups for that kind of data.
"""

from collections.abc import Callable

from kvgossip.model.crdt.entry import Entry, has_ttl_history
from kvgossip.store.interface import Store

META_TYPES = "types"
"""The name of a metadata record that exists once the data directory has stored an *extended type*.

These are the types that release 0.2.0 cannot read: a counter, a touch (a change of the TTL without rewriting
the value), a set or a map.
"""

META_TTL_HISTORY = "lifetimes"
"""Present once the store has held a TTL history, which release 0.4.0 cannot read.

A *TTL history* lists the periods that the TTLs of a counter, set or map have covered. It lets a renewal that
arrives late undo an expiry (``model/crdt/ttl_history.py``).
"""
META_HISTORY = "history"
"""Present once the store has held version history (``node/history/``), which release 0.3.0 cannot read."""


class FormatMarkers:
    """Caches which markers are committed or staged."""

    def __init__(self, store: Store, stage_meta: Callable[[str, bytes], None]) -> None:
        self._store = store
        self._stage_meta = stage_meta
        self.reload()

    def reload(self) -> None:
        """Read the committed markers, and forget any that were only staged."""
        self.has_extended_types = self._store.get_meta(META_TYPES) is not None
        self._has_ttl_history = self._store.get_meta(META_TTL_HISTORY) is not None
        self.has_history = self._store.get_meta(META_HISTORY) is not None

    def mark_extended_types(self, entry: Entry) -> None:
        """Set ``META_TYPES`` for an extended type, and ``META_TTL_HISTORY`` if it has a TTL history."""
        if not self._has_ttl_history and has_ttl_history(entry):
            self._has_ttl_history = True
            self._stage_meta(META_TTL_HISTORY, b"\1")
        if not self.has_extended_types:
            self.has_extended_types = True
            self._stage_meta(META_TYPES, b"\1")

    def mark_history(self) -> None:
        """Set ``META_HISTORY``: the store now has a past version, a history policy or a purge marker."""
        if not self.has_history:
            self.has_history = True
            self._stage_meta(META_HISTORY, b"\1")
