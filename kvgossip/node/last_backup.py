"""When the last good backup was taken from this node. The directory keeps it over restarts."""

from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.store.interface import Store

META_LAST_BACKUP = "last-backup"


class LastBackup:
    def __init__(self, store: Store, group_commit: GroupCommit) -> None:
        self._group_commit = group_commit
        stored = store.get_meta(META_LAST_BACKUP)
        self.taken_ms = None if stored is None else int.from_bytes(stored, "big")
        """By the wall clock; None if there is none."""

    def record(self, taken_ms: int) -> None:
        """The backup of the moment ``taken_ms`` is complete, and its client has all of it."""
        self.taken_ms = max(taken_ms, 0)
        self.stage()

    def stage(self) -> None:
        """Write the record with the next batch."""
        if self.taken_ms is not None:
            self._group_commit.stage_meta(META_LAST_BACKUP, self.taken_ms.to_bytes(8, "big"))

    def check_invariants(self) -> None:
        assert self.taken_ms is None or self.taken_ms >= 0, "the time of the last backup cannot be written"
