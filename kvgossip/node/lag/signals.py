"""Combines the signs that this node is behind its peers into one lag report. ``meter.py`` collects them.

Each sign gives its own estimate of the missing entries. They overlap, so the highest one is reported. For
example, a peer stores 300 more rows than this node, and has about 1,000 entries left to send. The report says
1,000, because those include the 300 new keys.
"""

from dataclasses import dataclass

from kvgossip.node.interface.status import Lag, LagReason
from kvgossip.node.lag.progress import CatchUpProgress


@dataclass(frozen=True, slots=True, kw_only=True)
class LagSignals:
    reason: LagReason
    """``REPLICATION`` in normal operation. ``BOOTSTRAP`` and ``RESTORE`` mean an incomplete copy."""
    row_deficit: int
    """How many more rows a peer has announced than this node stores."""
    is_deficit_overdue: bool
    """True if the deficit has lasted too long to be explained by writes in flight."""
    peer_backlogs: list[int | None]
    """For each peer from which this node is catching up, the entries still to come, or None if unknown."""
    total_replay_backlog: int
    """The entries left in all peers' replication logs. Each peer replays its own writes, so these add up."""
    transfer_bytes: list[int]
    """For each large value that is being fetched in chunks, the bytes still to come."""
    has_slow_transfer: bool

    @property
    def is_behind(self) -> bool:
        is_copy_incomplete = self.reason is not LagReason.REPLICATION
        may_have_backlog = any(backlog is None or backlog > 0 for backlog in self.peer_backlogs)
        return is_copy_incomplete or may_have_backlog or self.is_deficit_overdue or self.has_slow_transfer

    def missing_entries(self) -> int | None:
        """Estimate how many entries a node that is behind lacks. Return None if there is no way to tell."""
        lower_bound = max(self.row_deficit, len(self.transfer_bytes))
        if self.reason is LagReason.BOOTSTRAP and self.row_deficit > 0:
            # Row counts cannot reveal outdated entries, but a node that started empty only lacks entries.
            return lower_bound
        known_backlogs = [backlog for backlog in self.peer_backlogs if backlog is not None]
        highest = max(lower_bound, self.total_replay_backlog, *known_backlogs)
        if highest > 0:
            return highest
        # This node is behind, so zero is credible only if peers are sending, and all are known to be done.
        return 0 if self.peer_backlogs and None not in self.peer_backlogs else None

    def report(self, progress: CatchUpProgress, now_ms: int) -> Lag:
        """Build the report. Missing entries of unknown size are assumed to have the mean size seen so far."""
        missing = self.missing_entries()
        transfer_count, pending_bytes = len(self.transfer_bytes), sum(self.transfer_bytes)
        entry_rate, byte_rate = progress.rates(now_ms)
        known_count = progress.entry_count + transfer_count
        missing_bytes = remaining_ms = None
        if missing is not None and known_count:
            mean_bytes = (progress.byte_count + pending_bytes) / known_count
            unknown_size_count = missing - transfer_count
            missing_bytes = pending_bytes + round(unknown_size_count * mean_bytes)
            remaining_ms = round(missing_bytes / byte_rate * 1_000) if byte_rate else None
        return Lag(
            reason=self.reason,
            missing_entries=missing,
            missing_bytes=missing_bytes,
            received_entries=progress.entry_count,
            received_bytes=progress.byte_count,
            entries_per_s=entry_rate,
            bytes_per_s=byte_rate,
            remaining_ms=remaining_ms,
            stalled_ms=now_ms - progress.advanced_ms if progress.is_stalled(now_ms) else 0,
        )
