"""The receiving side of a snapshot transfer.

1. A Hello announces enough rows, so the node asks its sender for a snapshot. It *holds* replication
   meanwhile: it postpones gossip and anti-entropy, so that it stays empty.
2. The store verifies and stages the blocks (``store/sqlite/transfer.py``).
3. Between two commits, the driver calls ``Replica.ingest_snapshot``, which ingests them and restarts the
   replica. No commit hook sees these rows, so all derived state is loaded as at any other start.
4. The bootstrap resumes, and ends as usual with an anti-entropy exchange. A snapshot never completes it.

The only safe receiver has stored nothing, has acknowledged nothing and serves nothing. That is checked after
every input. In every other case, and after ``FAILURES_MAX`` failures, anti-entropy makes the whole copy.
It also does if a peer cancels the transfer: for a request that needs this node, or on a slow link.
The same goes for another disk format, for an unsuitable disk, and for any error of the local store.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from kvgossip.errors import CommitRefusedError, EncodingError, StoreError
from kvgossip.model.ids import Address, StartNumber
from kvgossip.replica.bootstrap.snapshots.metadata import plan_ingestion
from kvgossip.replica.bootstrap.snapshots.source import WINDOW_BLOCKS, chain_checksum, decode_header
from kvgossip.replica.component import Component
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.interface.identity import NodeProfile
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.local_cluster import LocalCluster
from kvgossip.replica.writes.admission import Admission
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import SnapshotImport, Store
from kvgossip.wire.messages import Hello, SnapshotAsk, SnapshotBlock

SNAPSHOT_ROWS_MIN = 20_000
"""Anti-entropy copies fewer rows within the second that every bootstrap waits for member records."""
BLOCKS_PER_REQUEST = 2
"""Far fewer than the window, so that the source reads the next blocks while this node stages others."""
FAILURES_MAX = 2
REFUSALS_MAX = 4
OFFERS_MAX = 16
NEEDED_BY_REQUEST = "a request cannot reach enough nodes without this one"
SLOW_LINK = "the link is slow"


@dataclass(slots=True)
class _IncomingSnapshot:
    source: Address
    hello: Hello
    session: int
    staged: SnapshotImport
    advanced_ms: int
    asked_ms: int
    received_count: int = 0
    checksum: int = 0
    early_blocks: dict[int, SnapshotBlock] = field(default_factory=dict)
    reconnected_ms: int = 0
    at_risk_count: int = 0
    """The blocks below this index may have been lost with the previous connection."""
    row_count: int = 0
    size: int = 0
    received_bytes: int = 0

    @property
    def is_complete(self) -> bool:
        return self.received_bytes >= self.size > 0


class TransferObserver(Protocol):
    def on_snapshot_block(self, staged_count: int, *, total_count: int, size: int, now_ms: int) -> None: ...

    def on_snapshot_discarded(self) -> None: ...


class SnapshotReceiver(Component):
    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        outbox: Outbox,
        effects: EffectQueue,
        *,
        profile: NodeProfile,
        start_number: StartNumber,
        cluster: LocalCluster,
        horizon_state: GcHorizonState,
        admission: Admission,
        lag: TransferObserver,
        is_unused: Callable[[], bool],
        is_fetching: Callable[[int], bool],
    ) -> None:
        """``is_unused`` returns True while this node is waiting for its first copy, and serves no client.

        ``is_fetching(now_ms)`` returns True if rows are already on their way, which would spoil a snapshot.
        """
        self._store = store
        self._group_commit = group_commit
        self._outbox = outbox
        self._effects = effects
        self._profile = profile
        self._cluster = cluster
        self._horizon_state = horizon_state
        self._admission = admission
        self._lag = lag
        self._is_unused = is_unused
        self._is_fetching = is_fetching
        self._retry_ms = profile.tuning.exchange_timeout_ms
        self._timeout_ms = self._retry_ms * profile.tuning.exchange_tries_max
        self._session: int = start_number
        self._offers: dict[Address, Hello] = {}
        """The peers that have announced enough rows, in the order in which to ask them."""
        self._refusers: set[Address] = set()
        self._failure_count = 0
        self._is_closed = not profile.snapshot_rows_min or profile.serves_incomplete
        self._transfer: _IncomingSnapshot | None = None

    # -- queries

    @property
    def is_holding(self) -> bool:
        """True while a transfer is running or about to begin, so that no rows must arrive another way."""
        return self.has_work() and self._is_safe() and (self._transfer or self._next_source()) is not None

    def is_receiving_from(self, peer: Address) -> bool:
        return self._transfer is not None and self._transfer.source == peer

    def has_work(self) -> bool:
        return bool(self._offers) or self._transfer is not None

    @property
    def can_ingest(self) -> bool:
        """True if a whole snapshot is staged, and everything that this node has decided is durable."""
        transfer = self._transfer
        if transfer is None or not transfer.is_complete:
            return False
        is_settled = self._group_commit.is_idle and not self._cluster.is_changing
        return is_settled and self._is_safe() and self._is_compatible(transfer.hello)

    def next_deadline_ms(self) -> int | None:
        transfer = self._transfer
        if transfer is None:
            return None
        return min(transfer.asked_ms + self._retry_ms, self._fails_at_ms(transfer))

    # -- inputs

    def handle_hello(self, sender: Address, hello: Hello) -> None:
        if self._is_closed or self._store.tree.root.row_count:
            return
        transfer = self._transfer
        is_source = transfer is not None and transfer.source == sender and not transfer.is_complete
        if transfer and is_source and transfer.hello.sender.start_number != hello.sender.start_number:
            self._fail("its source has restarted")
        is_offer = hello.entry_count >= self._profile.snapshot_rows_min
        if not is_offer or self._is_closed or sender in self._refusers:
            self._offers.pop(sender, None)
        elif sender in self._offers or len(self._offers) < OFFERS_MAX:
            self._offers[sender] = hello

    def handle_block(self, sender: Address, block: SnapshotBlock, now_ms: int) -> None:
        transfer = self._transfer
        if transfer is None or (transfer.source, transfer.session) != (sender, block.session):
            return
        if transfer.is_complete:
            return
        if not block.data:
            self._handle_refusal(transfer)
            return
        if 0 <= block.index - transfer.received_count < WINDOW_BLOCKS:
            transfer.early_blocks[block.index] = block
        try:
            while not transfer.is_complete and transfer.received_count in transfer.early_blocks:
                self._stage(transfer, transfer.early_blocks.pop(transfer.received_count), now_ms)
        except (EncodingError, StoreError) as error:
            self._handle_error(error)

    def handle_reconnected(self, to: Address, now_ms: int) -> None:
        transfer = self._transfer
        if transfer is not None and transfer.source == to:
            transfer.reconnected_ms, transfer.at_risk_count = now_ms, transfer.received_count + WINDOW_BLOCKS
            self._ask(transfer, now_ms)

    def handle_send_failed(self, to: Address) -> None:
        self._offers.pop(to, None)
        transfer = self._transfer
        if transfer is not None and transfer.source == to and not transfer.is_complete:
            self._fail("its source is unreachable")

    def react(self, now: Now) -> None:
        """Begin, retry or abandon a transfer. Call this after every input."""
        transfer, now_ms = self._transfer, now.monotonic_ms
        if transfer is not None:
            if not self._is_safe() or not self._is_compatible(transfer.hello):
                self._fail("this node is no longer empty and idle")
            elif now_ms >= self._fails_at_ms(transfer):
                self._fail("it has made no progress")
            elif now_ms >= transfer.asked_ms + self._retry_ms:
                self._ask(transfer, now_ms)
        if self._store.tree.root.row_count:
            self._offers.clear()
        elif self._transfer is None and not self._cluster.is_changing and self.is_holding:
            if self._is_fetching(now_ms):
                self._offers.clear()
            else:
                self._begin(now_ms)

    def ingest(self, wall_ms: int) -> Address | None:
        """Ingest the snapshot. Return its source if the store may have changed, and otherwise None."""
        transfer = self._transfer
        assert transfer is not None
        try:
            meta = plan_ingestion(
                transfer.staged.finish(),
                self._group_commit,
                self._horizon_state,
                wall_ms=wall_ms,
                drift_ms_max=self._profile.tuning.clock_drift_ms_max,
            )
            self._store.ingest_snapshot(transfer.staged, meta)
        except (EncodingError, CommitRefusedError) as error:
            self._handle_error(error)
            return None
        except StoreError as error:
            # The store now rejects every commit, so the restarted replica will not talk to its peers.
            self._fail(str(error))
            return transfer.source
        self._effects.count("snapshots_ingested")
        self._effects.log("snapshot-ingested", peer=transfer.source, entries=self._store.tree.root.row_count)
        return transfer.source

    def cancel(self, peer: Address, reason: str) -> None:
        """Do without a snapshot at the request of ``peer``. This is not a failure."""
        if self._transfer is not None:
            self._effects.log("snapshot-canceled", peer=peer, reason=reason)
        self.close()

    def close(self) -> None:
        """Leave the copy to anti-entropy."""
        self._is_closed = True
        self._offers.clear()
        self._end()

    def check_invariants(self) -> None:
        assert len(self._offers) <= OFFERS_MAX
        assert self._transfer is None or len(self._transfer.early_blocks) <= WINDOW_BLOCKS

    # -- private

    def _is_safe(self) -> bool:
        group_commit = self._group_commit
        is_empty = not (self._store.tree.root.row_count or group_commit.bytes_staged)
        has_applied_nothing = not group_commit.committed_clock.ranges and not group_commit.writer.issued_count
        return is_empty and has_applied_nothing and not self._admission.is_closed and self._is_unused()

    def _is_compatible(self, hello: Hello) -> bool:
        return (hello.cluster, hello.digest_seed) == (self._cluster.identity.id, self._store.digest_seed)

    def _fails_at_ms(self, transfer: _IncomingSnapshot) -> int:
        """The source cannot resend a block, so one that was probably lost gets little time."""
        at_ms = transfer.advanced_ms + self._timeout_ms
        if transfer.is_complete or transfer.received_count >= transfer.at_risk_count:
            return at_ms
        return min(at_ms, max(transfer.advanced_ms, transfer.reconnected_ms) + self._retry_ms // 2)

    def _next_source(self) -> Address | None:
        return next((peer for peer, hello in self._offers.items() if self._is_compatible(hello)), None)

    def _begin(self, now_ms: int) -> None:
        source = self._next_source()
        assert source is not None
        hello = self._offers[source]
        self._session = (self._session + 1) % (1 << 64)
        try:
            staged = self._store.import_snapshot()
        except StoreError as error:
            self._effects.log("snapshot-canceled", peer=source, reason=str(error))
            self.close()
            return
        self._transfer = _IncomingSnapshot(source, hello, self._session, staged, now_ms, now_ms)
        self._ask(self._transfer, now_ms)

    def _ask(self, transfer: _IncomingSnapshot, now_ms: int) -> None:
        transfer.asked_ms = now_ms
        if not transfer.is_complete:
            count = transfer.received_count
            # The first window is one burst. If it shows the source a slow link, no more is in flight.
            allowed_count = WINDOW_BLOCKS if count < WINDOW_BLOCKS else count + WINDOW_BLOCKS
            request = SnapshotAsk(transfer.session, self._profile.zone, count, allowed_count)
            self._outbox.send(transfer.source, request)

    def _stage(self, transfer: _IncomingSnapshot, block: SnapshotBlock, now_ms: int) -> None:
        transfer.checksum = chain_checksum(transfer.checksum, block.data)
        if transfer.checksum != block.checksum:
            raise EncodingError(f"block {block.index} is corrupt")
        if transfer.received_count:
            transfer.staged.feed(block.data)
            transfer.received_bytes += len(block.data)
        elif (header := decode_header(block.data, self._store.snapshot_layout)) is None:
            transfer.early_blocks.clear()
            self.cancel(transfer.source, "its source has another disk format or an earlier release")
            return
        else:
            transfer.row_count, transfer.size = header
            self._effects.log("snapshot-started", peer=transfer.source, entries=transfer.row_count)
            transfer.staged.begin(transfer.size)
        transfer.received_count += 1
        transfer.advanced_ms = now_ms
        self._lag.on_snapshot_block(
            transfer.row_count * transfer.received_bytes // transfer.size,
            total_count=transfer.row_count,
            size=len(block.data),
            now_ms=now_ms,
        )
        if transfer.received_count % BLOCKS_PER_REQUEST == 0:
            self._ask(transfer, now_ms)

    def _handle_refusal(self, transfer: _IncomingSnapshot) -> None:
        self._offers.pop(transfer.source, None)
        self._refusers.add(transfer.source)
        if transfer.received_count:
            self._fail("its source has abandoned it")
        elif len(self._refusers) >= REFUSALS_MAX:
            self.close()
        else:
            self._end()

    def _handle_error(self, error: EncodingError | StoreError) -> None:
        self._fail(str(error))
        if isinstance(error, StoreError):  # a retry would use the same disk
            self.close()

    def _fail(self, reason: str) -> None:
        assert self._transfer is not None
        self._effects.count("snapshots_failed")
        self._effects.log("snapshot-failed", peer=self._transfer.source, reason=reason)
        if (hello := self._offers.pop(self._transfer.source, None)) is not None:
            self._offers[self._transfer.source] = hello  # the retry prefers another source
        self._failure_count += 1
        self._end()
        if self._failure_count >= FAILURES_MAX:
            self.close()

    def _end(self) -> None:
        transfer, self._transfer = self._transfer, None
        if transfer is not None:
            transfer.staged.discard()
            self._lag.on_snapshot_discarded()
            self._outbox.send(transfer.source, SnapshotAsk(transfer.session, self._profile.zone, 0, 0))
