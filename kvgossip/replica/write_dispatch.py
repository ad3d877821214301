"""Admits client changes, alone or in a transaction, and routes each to the code that stages it.

A full disk allows only deleting a key, set or map, switching version history off, and changing an account
(``model/ledger_row.py``).
"""

from collections.abc import Sequence
from functools import partial

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.crdt.value import Value
from kvgossip.model.database_names import RESERVED_PREFIX
from kvgossip.model.ids import COLLECTIONS, Key, Kind
from kvgossip.model.ledger_row import is_urgent_change
from kvgossip.replica.components import Components
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.results import Rejected, WriteOutcome
from kvgossip.replica.reads.scan import STEP_ROWS, Scan
from kvgossip.replica.reads.staged_store import StagedRowReader, StagedStore
from kvgossip.replica.reads.view import RowSource, read_view
from kvgossip.replica.writes.committed_rows import RowReader
from kvgossip.replica.writes.datatypes.routing import keys_read_by, stage_increment_or_expiry, stage_write
from kvgossip.replica.writes.operations import (
    Change,
    DropCollection,
    Increment,
    Purge,
    SetPolicy,
    Touch,
    Write,
)
from kvgossip.replica.writes.staging_area import NO_PREFETCH, PrefetchedRows
from kvgossip.replica.writes.transaction import Transaction

_NAME_OFFSET = 1
"""A key's name follows its kind byte."""


def stage_changes(
    components: Components, changes: Sequence[Change], prefetched: PrefetchedRows, now: Now
) -> list[WriteOutcome]:
    """Stage changes in order. Each succeeds or fails alone. ``now`` must be corrected for clock skew.

    ``prefetched`` has the current rows of the keys, read in one batch.
    """
    group_commit, history_prefixes = components.group_commit, components.policy_table.policies.prefixes
    seed, disk_full = group_commit.digest_seed, components.admission.disk_full_rejection()
    outcomes: list[WriteOutcome] = []
    for write in changes:  # any kind of change, not only a ``Write``
        try:
            has_reserved_prefix = write.key.startswith(RESERVED_PREFIX, _NAME_OFFSET)
            rejection = _reserve_prefix(components, now) if has_reserved_prefix else None
            if rejection is not None:
                outcomes.append(rejection)
                continue
            if not isinstance(write, Write):
                outcomes.append(_stage_other(components, write, disk_full, prefetched, now))
                continue
            rejection = None if write.value is None else disk_full  # a delete frees space
            if rejection is not None and write.value and is_urgent_change(write.key, write.value.body):
                rejection = None
            if rejection is not None:
                outcomes.append(rejection)
            elif history_prefixes and write.key.startswith(history_prefixes):
                outcomes.append(components.history_recorder.stage_write(write, now, prefetched))
            else:
                outcomes.append(stage_write(group_commit, write, now, seed, prefetched))
        except (CorruptRowError, EncodingError) as error:
            outcomes.append(error)
    return outcomes


def _stage_other(
    components: Components,
    change: Increment | Touch | DropCollection | SetPolicy | Purge,
    disk_full: Rejected | None,
    prefetched: PrefetchedRows,
    now: Now,
) -> WriteOutcome:
    """Stage any change other than a plain put or delete."""
    if isinstance(change, (SetPolicy, Purge)):
        return _stage_history_command(components, change, disk_full, now)
    frees_space = isinstance(change, DropCollection)
    if disk_full is not None and not frees_space:
        return disk_full
    keeps_history = change.key.startswith(components.policy_table.policies.prefixes)
    if keeps_history and isinstance(change, Touch):  # a change of the TTL alone
        return components.history_recorder.stage_touch(change, now)
    # The recorder needs to know whether a counter is new, which a node with incomplete data cannot tell.
    if keeps_history and isinstance(change, Increment) and not components.bootstrap.is_incomplete:
        return components.history_recorder.stage_increment(change, now)
    return stage_increment_or_expiry(components.group_commit, change, now, components.effects, prefetched)


def _stage_history_command(
    components: Components, change: SetPolicy | Purge, disk_full: Rejected | None, now: Now
) -> WriteOutcome:
    """Set a prefix's retention, or erase a key's history. Switching history off needs no disk space."""
    switches_history_off = isinstance(change, SetPolicy) and change.keep_ms == 0
    if disk_full is not None and not switches_history_off:
        return disk_full
    return components.policy_table.stage_change(change, now)


# -- transactions


def open_transaction(components: Components, now: Now) -> Transaction:
    """Open a transaction. No other may be open, and ``now`` must be corrected for clock skew.

    The transaction uses ``now`` throughout, so no key expires in the middle of it. If the node is rejecting
    writes, the next commit may never come, so the transaction is read-only and sees only durable rows.
    """
    group_commit = components.group_commit
    assert not group_commit.is_locked, "another transaction is open"
    if (rejection := components.admission.rejection()) is not None:
        reject = partial(components.admission.reject_each, rejection=rejection)
        return Transaction(group_commit, components.rows, reject, now.wall_ms, write_rejection=rejection)
    staged_store = StagedStore(components.store, group_commit)

    def stage(writes: Sequence[Change]) -> list[WriteOutcome]:
        # The node may have become overloaded since the transaction began.
        rejection = components.admission.rejection(in_transaction=True)
        if rejection is not None:
            return [rejection] * len(writes)
        # Let later scans in this transaction find the keys that it writes.
        staged_store.track(writes)
        prefetched = group_commit.prefetch(keys_read_by(writes)) if len(writes) > 1 else NO_PREFETCH
        return stage_changes(components, writes, prefetched, now)

    rows = StagedRowReader(staged_store, components.element_indexes)
    return Transaction(group_commit, rows, stage, now.wall_ms)


class WriteLock:
    """Isolates a long transaction from its first suspension to its end, while the node does other work.

    A node runs on one thread, so a short transaction needs no lock. A long one is suspended from time to
    time, so that the node can serve reads and answer failure detector probes::

        transaction = replica.begin_transaction(now)
        transaction.write(first_changes)
        replica.suspend_transaction(transaction)    # acquires the lock
        transaction.write(more_changes)
        replica.end_transaction(transaction, now)   # releases it

    While the lock is held, no commit begins, so readers and the disk get all of the transaction or none of
    it. Nothing else changes a row: the runtime queues client writes, ``inbound.py`` defers entries from
    peers, and the TTL sweep, garbage collection and anti-entropy are paused.
    """

    def __init__(self, components: Components) -> None:
        self._group_commit = components.group_commit
        self._admission = components.admission
        self._registry = components.registry
        self._holder: Transaction | None = None
        self.is_draining = False
        """True from a release until the work that waited for the lock has run, or the lock is taken again."""

    def acquire(self, transaction: Transaction) -> None:
        """Take the lock, unless ``transaction`` already holds it."""
        if self._holder is transaction:
            return
        self._holder = transaction
        self.is_draining = False
        self._group_commit.lock()
        self._registry.pause_writers()
        # If the disk has space now, admit the rest of the transaction even if the disk fills up. Rejecting
        # only the later writes would store half a transaction. This way, its commit fails as a whole.
        self._admission.ignores_full_disk = self._group_commit.disk_full_reason is None

    def release(self) -> None:
        self._holder = None
        self.is_draining = True
        self._group_commit.unlock()
        self._group_commit.mark_long_transaction()
        self._admission.ignores_full_disk = False
        self._registry.resume_writers()

    def handle_committed(self) -> None:
        """Fail a suspended read-only transaction, because it is no longer isolated.

        It sees only committed rows, and the lock cannot stop a commit that had already begun from changing
        those.
        """
        if self._holder is not None and self._holder.write_rejection is not None:
            self._holder.failure = self._holder.write_rejection

    def fail_holder(self, rejection: Rejected) -> None:
        """Fail the suspended transaction, if any. If it has staged writes, discard those first."""
        if self._holder is not None:
            self._holder.failure = rejection


# -- the prefix of the Redis databases


MARKER_KEY = Key(bytes([Kind.IDEMPOTENCY]) + RESERVED_PREFIX)
"""Borrows the key type of idempotency records, which older releases replicate and no client can address."""
MARKER_WRITE = Write(MARKER_KEY, Value(b""))
SEARCHED_ROWS_MAX = 256
"""Bounds the search. With more tombstones than this, the prefix counts as in use until they are collected."""


def _reserve_prefix(components: Components, now: Now) -> Rejected | None:
    """Claim ``RESERVED_PREFIX`` for the Redis databases. Return None if the client's write may proceed.

    Release 0.4.0 accepted names under that prefix (``model/database_names.py``) as ordinary ones. Such a
    *legacy key* must stay in database 0, out of reach of a FLUSHDB in database 1. One replicated row for the
    whole cluster, the *marker*, says what the prefix means to ``service/keyspace/naming.py``::

        marker     keys under the prefix    databases 1 and up
        present    any or none              available, and those keys belong to them
        absent     none                     available, and the first write under the prefix adds the marker
        absent     some (legacy keys)       unavailable until those keys are gone
    """
    group_commit = components.group_commit
    if group_commit.find(MARKER_KEY) is not None:
        return None
    if is_prefix_in_use(RowReader(StagedStore(components.store, group_commit)), now.wall_ms):
        return None
    outcome = stage_write(group_commit, MARKER_WRITE, now, group_commit.digest_seed, NO_PREFETCH)
    return outcome if isinstance(outcome, Rejected) else None


def is_prefix_in_use(rows: RowSource, wall_ms: int) -> bool:
    """Return True if a string, hash or set has a name under the reserved prefix, or may have one.

    Readers and the writer of the marker must get the same result.
    """
    for kind in (Kind.KV, *COLLECTIONS):
        scan = Scan(Key(bytes([kind]) + RESERVED_PREFIX))
        row_count = 0
        while not scan.is_done:
            # ``raw_step`` returns every row, tombstones included. An ordinary step skips tombstones if it has
            # a cached list of live keys, so one caller could reach the limit while another does not.
            for key, _ in scan.raw_step(rows, STEP_ROWS):
                row_count += 1
                if row_count > SEARCHED_ROWS_MAX or read_view(rows, key, lambda: wall_ms).value is not None:
                    return True
    return False
