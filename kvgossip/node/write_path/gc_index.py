"""The dues of a node's rows: which rows say when something of them may be forgotten (``model/gc/deadline.py``).

Each row is written with its due. But release 0.1.0 wrote none, and a node that has lost rows does not rely on
those that are left. Then a walk through all rows adds them (``node/gc/tombstone_collector.py``). The directory
keeps how far that walk is.
"""

from collections.abc import Callable

from kvgossip.model.ids import Key
from kvgossip.store.interface import Store

META_UNINDEXED = "unindexed"
"""The first key from which on rows may lack their due; missing if none does."""


class GcIndex:
    """How far the walk is."""

    def __init__(
        self, store: Store, stage_meta: Callable[[str, bytes | None], None], is_staged: Callable[[str], bool]
    ) -> None:
        self._store = store
        self._stage_meta = stage_meta
        self._is_staged = is_staged
        self.is_complete = store.get_meta(META_UNINDEXED) is None
        """False while older rows may lack their due."""

    @property
    def is_durably_complete(self) -> bool:
        """True if no walk is under way, and the end of the last one is durable."""
        return self.is_complete and not self._is_staged(META_UNINDEXED)

    @property
    def next_key(self) -> Key | None:
        """Where the walk goes on; None while its last step is on the way to the disk."""
        start = None if self._is_staged(META_UNINDEXED) else self._store.get_meta(META_UNINDEXED)
        return None if start is None else Key(start)

    def start_rebuild(self) -> None:
        """Any row may lack its due. The walk begins with the first one."""
        self.is_complete = False
        self._stage_meta(META_UNINDEXED, b"")

    def handle_step(self, last: Key | None) -> None:
        """All rows up to ``last`` have their dues now; None: there are no more rows."""
        self.is_complete = last is None
        self._stage_meta(META_UNINDEXED, None if last is None else last + b"\0")

    def stage(self) -> None:
        """Write the beginning of the walk again, if it was lost with a commit that failed."""
        if not self.is_complete and self._store.get_meta(META_UNINDEXED) is None:
            self._stage_meta(META_UNINDEXED, b"")
