"""Persists the time of this node's last successful backup."""

from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.store.interface import Store

META_LAST_BACKUP = "last-backup"


class LastBackup:
    def __init__(self, store: Store, group_commit: GroupCommit) -> None:
        self._group_commit = group_commit
        stored = store.get_meta(META_LAST_BACKUP)
        self.taken_ms = None if stored is None else int.from_bytes(stored, "big")
        """The wall time of the last backup, or None if there has been none."""

    def record(self, taken_ms: int) -> None:
        """Record that a client has received the complete backup taken at ``taken_ms``."""
        self.taken_ms = max(taken_ms, 0)
        self.stage()

    def stage(self) -> None:
        """Stage the record for the next commit."""
        if self.taken_ms is not None:
            self._group_commit.stage_meta(META_LAST_BACKUP, self.taken_ms.to_bytes(8, "big"))

    def check_invariants(self) -> None:
        assert self.taken_ms is None or self.taken_ms >= 0, "the time of the last backup is negative"
