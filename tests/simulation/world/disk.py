"""A simulated disk, on which commits take time, can fail, and may be lost in a crash.

A commit passes through the states of a write-ahead log: *staged* in the process, *cached* by the operating
system, *durable* after its sync, and only then *reported* to the replica. A batch can therefore be durable
before the replica knows it, and a power loss can destroy a batch that would survive a kill:

    state       kill        power loss
    staged      lost        lost
    cached      kept        random
    durable     kept        kept
    in doubt    random      random        (the sync failed, so the outcome is unknown)

Only one batch is in flight at a time. The surviving batches are thus a prefix of those written, and include
all acknowledged ones.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum
from functools import partial
from random import Random

from kvgossip.errors import CommitRefusedError, OutcomeUnknownError, StoreError, StoreFullError
from kvgossip.lab.sim.hosts import SYNC_US, draw_commit_delays_us
from kvgossip.lab.sim.scheduler import Scheduler
from kvgossip.model.digest import key_hash
from kvgossip.model.gc.deadline import NEVER, TOMBSTONE_BIT
from kvgossip.model.ids import Key
from kvgossip.store.interface import CommitBatch, RowChange
from kvgossip.store.memory import MemoryStore
from tests.simulation.world.fault import Fault, FaultCounts

OnCommitted = Callable[[StoreError | None], None]
"""Called with the error of a commit, or with None if it is durable."""

_ERRORS: dict[Fault, StoreError] = {
    Fault.COMMIT_REFUSED: CommitRefusedError("simulated: the batch was not stored"),
    Fault.DISK_FULL: StoreFullError("simulated: no space is left"),
    Fault.OUTCOME_UNKNOWN: OutcomeUnknownError("simulated: the sync failed"),
}


class _CommitState(Enum):
    STAGED = 1
    CACHED = 2
    DURABLE = 3
    IN_DOUBT = 4
    REJECTED = 5
    """The commit failed without storing anything, or a crash has ended it."""


@dataclass(slots=True)
class _PendingCommit:
    batch: CommitBatch
    report: OnCommitted
    state: _CommitState = _CommitState.STAGED
    error: StoreError | None = None


class SimDisk:
    """Wraps a ``MemoryStore``, and calls ``on_durable`` with each batch that becomes durable."""

    def __init__(
        self,
        store: MemoryStore,
        scheduler: Scheduler,
        rng: Random,
        injected: FaultCounts,
        on_durable: Callable[[CommitBatch], None],
    ) -> None:
        self.store = store
        self.sync_us = SYNC_US
        self.is_full = False
        self.rejection_rate = 0.0
        """The share of commits that fail and store nothing."""
        self.fails_next_sync = False
        """True if the outcome of the next commit will be unknown."""
        self._scheduler = scheduler
        self._rng = rng
        self._injected = injected
        self._on_durable = on_durable
        self.has_lost_rows = False
        """True from data loss until the restarted node makes its first durable commit."""
        self._pending: _PendingCommit | None = None

    @property
    def is_slow(self) -> bool:
        return self.sync_us[0] > SYNC_US[1]

    @property
    def is_in_doubt(self) -> bool:
        """True if the outcome of a commit is unknown: nothing more can be stored before a restart."""
        return self._pending is not None and self._pending.state is _CommitState.IN_DOUBT

    def commit(self, batch: CommitBatch, report: OnCommitted) -> None:
        """Begin to store ``batch``. Unless a crash comes first, ``report`` is called with the outcome."""
        assert self._pending is None, "a second commit before the first was answered"
        pending = self._pending = _PendingCommit(batch, report)
        cached_us, durable_us, reported_us = draw_commit_delays_us(self._rng, self.sync_us)
        if self.is_slow:
            self._injected[Fault.SLOW_DISK] += 1
        self._scheduler.after(cached_us, partial(self._cache, pending))
        self._scheduler.after(durable_us, partial(self._sync, pending))
        self._scheduler.after(reported_us, partial(self._report, pending))

    def accept_snapshot(self, batch: CommitBatch) -> None:
        """Make a snapshot durable at once, or raise ``StoreFullError``. No commit is in flight."""
        assert self._pending is None, "a snapshot is ingested during a commit"
        if self.is_full:
            raise StoreFullError("simulated: no space is left")
        self._on_durable(batch)

    def crash(self, *, is_power_loss: bool) -> None:
        """End the process, or cut the power. Afterwards ``store`` holds what a restart finds."""
        pending, self._pending = self._pending, None
        if pending is not None:
            if self._reaches_disk_in_crash(pending.state, is_power_loss=is_power_loss):
                self._persist(pending)
            pending.state = _CommitState.REJECTED  # ignore the events that are still scheduled for it
        self.store = self.store.reopen()

    def _reaches_disk_in_crash(self, state: _CommitState, *, is_power_loss: bool) -> bool:
        """Decide whether a crash stores the pending batch. A ``DURABLE`` one is in the store already."""
        if state is _CommitState.CACHED and not is_power_loss:
            return True
        if state in (_CommitState.CACHED, _CommitState.IN_DOUBT):
            return self._rng.random() < 0.5
        return False

    def _cache(self, pending: _PendingCommit) -> None:
        if pending is not self._pending:
            return
        if self.is_full:
            self._fail(pending, Fault.DISK_FULL, _CommitState.REJECTED)
        elif self.rejection_rate and self._rng.random() < self.rejection_rate:
            self._fail(pending, Fault.COMMIT_REFUSED, _CommitState.REJECTED)
        else:
            pending.state = _CommitState.CACHED

    def _sync(self, pending: _PendingCommit) -> None:
        if pending is not self._pending or pending.state is not _CommitState.CACHED:
            return
        if self.fails_next_sync:
            self.fails_next_sync = False
            self._fail(pending, Fault.OUTCOME_UNKNOWN, _CommitState.IN_DOUBT)
        else:
            self._persist(pending)

    def _report(self, pending: _PendingCommit) -> None:
        if pending is not self._pending:
            return
        if pending.state is not _CommitState.IN_DOUBT:  # a commit in doubt is resolved only by a restart
            self._pending = None
        pending.report(pending.error)

    def _fail(self, pending: _PendingCommit, fault: Fault, state: _CommitState) -> None:
        self._injected[fault] += 1
        pending.state = state
        pending.error = _ERRORS[fault]

    def _persist(self, pending: _PendingCommit) -> None:
        pending.state = _CommitState.DURABLE
        self.has_lost_rows = False
        self.store.write(pending.batch)
        self._on_durable(pending.batch)


def copy_without(original: MemoryStore, keys: Iterable[Key]) -> MemoryStore:
    """Return a copy of a store that has lost the rows ``keys`` but keeps all metadata."""
    store = original.copy()
    for key in keys:
        gc_deadline = store._gc_deadlines.get(key, NEVER)
        if gc_deadline >= TOMBSTONE_BIT:  # the top bit of a GC deadline marks a tombstone
            store.tombstone_count -= 1
        hash_ = key_hash(store.digest_seed, key)
        removal = RowChange(key, hash_, digest=None, data=None, old_digest=None, old_gc_deadline=gc_deadline)
        store._apply_row(removal)
    store._leaves.clear()  # makes ``reopen`` rebuild the tree from the remaining rows
    return store.reopen()
