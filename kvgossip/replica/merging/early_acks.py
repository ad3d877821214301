"""Tells peers which of their pushes have arrived and now wait only for this node's disk.

A push is acknowledged after its commit. A sender that paced itself by that alone would take a slow disk for a
narrow link, and send one small window per sync. Once a push has waited for ``DELAY_MS``, this node therefore
sends an *early acknowledgment*, which frees the push's share of the sender's window. The next commit then
takes all that the link can deliver meanwhile. A node with a fast disk sends none.

An early acknowledgment promises nothing, because the commit may fail. The sender keeps the entries and its
timers, and neither ``copies`` nor a handover counts it.

Like TCP's receive window, ``WAITING_ENTRIES_MAX`` and half of ``staged_bytes_max`` limit what may wait.
Beyond that, the disk paces the senders again, so that this node's own clients are not refused.
"""

from collections import defaultdict

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.pending_batch import GiveOrigin, MergeJob, RumorOrigin
from kvgossip.wire.messages import NO_SESSION, RUMOR_IDS_MAX, EarlyAck

DELAY_MS = 25
COALESCE_MS = 5
"""While the disk is late, the pushes that arrive within this time share an early acknowledgment."""
WAITING_BYTES_MIN = 4 << 10
"""Less than this uses up no allowance, so an isolated write costs neither a timer nor a message."""
WAITING_ENTRIES_MAX = 16_384


class EarlyAcks:
    def __init__(self, group_commit: GroupCommit, tuning: Tuning, outbox: Outbox) -> None:
        self._group_commit = group_commit
        self._waiting_bytes_max = tuning.staged_bytes_max // 2
        self._outbox = outbox
        self.send_at_ms: int | None = None

    def record_staged(self, job: MergeJob, now_ms: int) -> None:
        """Note that all entries of a message have arrived, and that its job has joined the open batch."""
        job.staged_ms = now_ms
        if self.send_at_ms is None and self._group_commit.bytes_staged >= WAITING_BYTES_MIN:
            since_ms = self._group_commit.waiting_since_ms(now_ms)
            self.send_at_ms = max(since_ms + DELAY_MS, now_ms + COALESCE_MS)

    def handle_timer(self, now_ms: int) -> None:
        if self.send_at_ms is None or now_ms < self.send_at_ms:
            return
        self.send_at_ms = None
        jobs = self._group_commit.waiting_jobs
        if jobs and now_ms < jobs[0].staged_ms + DELAY_MS:
            self.send_at_ms = jobs[0].staged_ms + DELAY_MS
        elif self._has_room_beside(jobs):
            self._send([job for job in jobs if job.was_new and not job.is_acked_early][:RUMOR_IDS_MAX])

    def _has_room_beside(self, jobs: list[MergeJob]) -> bool:
        entry_count = sum([len(job.was_new) for job in jobs])
        return entry_count < WAITING_ENTRIES_MAX and self._group_commit.bytes_staged < self._waiting_bytes_max

    def _send(self, jobs: list[MergeJob]) -> None:
        sequences: defaultdict[tuple[Address, int], list[int]] = defaultdict(list)
        for job in jobs:
            job.is_acked_early = True
            match job.origin:
                case RumorOrigin(sequence):
                    sequences[job.sender, NO_SESSION].append(sequence)
                case GiveOrigin(session, sequence):
                    sequences[job.sender, session].append(sequence)
        for (sender, session), numbers in sequences.items():
            self._outbox.send(sender, EarlyAck(session, tuple(numbers)))
