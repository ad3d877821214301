"""The sending side of a snapshot transfer (``receiver.py``).

The store prepares the snapshot on another thread, and the source polls it. The receiver sets the pace: each
request allows a few more blocks, and nothing is read ahead or kept for a retransmission. A snapshot needs
disk space, so it is dropped once its receiver falls silent.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import msgpack

from kvgossip.errors import EncodingError, StoreError
from kvgossip.model.digest import bytes_digest
from kvgossip.model.ids import Address
from kvgossip.replica.bootstrap.snapshots.metadata import is_copyable
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.interface.identity import NodeProfile
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import SnapshotExport, Store
from kvgossip.wire.messages import SnapshotAsk, SnapshotBlock, SnapshotCancel

WINDOW_BLOCKS = 24
"""The most blocks in flight, which bounds the memory of both sides and the work for one request.

Even compressed, they must fill a slow link for long enough that the transport notices.
"""
FIRST_BLOCK_BYTES_MAX = 64 << 10
"""The blocks of the first window are smaller, because the link may yet turn out to be slow."""
BLOCK_BYTES_MAX = 256 << 10
TRANSFERS_MAX = 4
POLL_MS = 5


def encode_header(layout: str, *, row_count: int, size: int) -> bytes:
    """Return the first block. Releases up to 0.17.0 need the empty fields to get as far as the layout."""
    return bytes(msgpack.packb((layout, b"", b"", row_count, b"", size, ())))


def decode_header(data: bytes, layout: str) -> tuple[int, int] | None:
    """Return the row count and the size, or None for another layout. Raises ``EncodingError``."""
    unpacker = msgpack.Unpacker()
    unpacker.feed(data)
    with suppress(ValueError, msgpack.UnpackException):
        unpacker.read_array_header()
        if unpacker.unpack() != layout:
            return None
        match [*unpacker]:
            case [_, _, int(row_count), _, int(size), _] if row_count >= 0 and size > 0:
                return row_count, size
    raise EncodingError("the header of the snapshot is malformed")


def chain_checksum(previous: int, block: bytes) -> int:
    """Return the checksum of a stream after ``block``. It also reveals a block of another stream."""
    return bytes_digest(previous, block) >> 64


@dataclass(slots=True)
class _OutgoingSnapshot:
    session: int
    expires_ms: int = 0
    allowed_count: int = 0
    sent_count: int = 0
    checksum: int = 0
    export: SnapshotExport | None = None
    """None until no commit is in flight."""
    offset: int = 0
    poll_ms: int | None = None
    """When to ask again whether the export is ready."""


class SnapshotSource(Component):
    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        outbox: Outbox,
        effects: EffectQueue,
        *,
        profile: NodeProfile,
        is_complete: Callable[[], bool],
        is_limited: Callable[[Address], bool],
    ) -> None:
        self.is_link_slow: Callable[[Address], bool] = lambda peer: False
        """Set by the driver. A low bandwidth shows only once blocks are being sent."""
        self._store = store
        self._group_commit = group_commit
        self._outbox = outbox
        self._effects = effects
        self._profile = profile
        self._is_complete = is_complete
        self._is_limited = is_limited
        self._timeout_ms = profile.tuning.exchange_timeout_ms * profile.tuning.exchange_tries_max
        self._transfers: dict[Address, _OutgoingSnapshot] = {}
        self._finished: deque[tuple[Address, int]] = deque(maxlen=TRANSFERS_MAX)
        """The latest receivers, each with the time until which its last blocks may be in transit."""

    def is_sending_to(self, peer: Address, now_ms: int) -> bool:
        return peer in self._transfers or any(to == peer and now_ms < ms for to, ms in self._finished)

    def handle_request(self, sender: Address, request: SnapshotAsk, now_ms: int) -> None:
        transfer = self._transfers.get(sender)
        if transfer is not None and transfer.session != request.session:
            if request.received_count or not request.allowed_count:
                return  # a late request of an earlier transfer
            self._end(sender)
            transfer = None
        if not request.allowed_count:
            self._end(sender)
            return
        if transfer is None:
            if request.received_count:
                return  # the last blocks are on their way, or the receiver will time out
            if not self._may_begin(sender, request):
                self._refuse(sender, request.session)
                return
            transfer = self._transfers[sender] = _OutgoingSnapshot(request.session)
        elif self.is_link_slow(sender):
            self._cancel(sender, request.session)
            return
        transfer.expires_ms = now_ms + self._timeout_ms
        allowed_count = min(request.allowed_count, transfer.sent_count + WINDOW_BLOCKS)
        transfer.allowed_count = max(transfer.allowed_count, allowed_count)

    def has_work(self) -> bool:
        return bool(self._transfers) and any(map(self._can_send, self._transfers.values()))

    def react(self, now: Now) -> None:
        for peer, transfer in list(self._transfers.items()):
            try:
                transfer.poll_ms = None
                while peer in self._transfers and self._can_send(transfer) and transfer.poll_ms is None:
                    self._send_block(peer, transfer, now.monotonic_ms)
            except StoreError:  # such as a full disk, on which the store closes its snapshots
                self._refuse(peer, transfer.session)

    def handle_timer(self, now: Now) -> None:
        for peer, transfer in list(self._transfers.items()):
            if now.monotonic_ms >= transfer.expires_ms:
                self._end(peer)

    def next_deadline_ms(self) -> int | None:
        return min((each.poll_ms or each.expires_ms for each in self._transfers.values()), default=None)

    def check_invariants(self) -> None:
        assert len(self._transfers) <= TRANSFERS_MAX

    def _may_begin(self, sender: Address, request: SnapshotAsk) -> bool:
        """A snapshot is larger than the rows alone and cannot resume, so it needs a cheap link."""
        if self.is_link_slow(sender):
            return False
        zone = self._profile.zone
        is_cheap = request.zone == zone and (zone != "" or not self._is_limited(sender))
        return is_cheap and self._profile.snapshot_rows_min > 0 and len(self._transfers) < TRANSFERS_MAX

    def _can_send(self, transfer: _OutgoingSnapshot) -> bool:
        is_waiting_for_commit = transfer.export is None and self._group_commit.is_writing
        return transfer.sent_count < transfer.allowed_count and not is_waiting_for_commit

    def _send_block(self, peer: Address, transfer: _OutgoingSnapshot, now_ms: int) -> None:
        store = self._store
        if transfer.export is None:
            if not self._is_complete() or not is_copyable(store.get_meta):
                self._refuse(peer, transfer.session)
                return
            transfer.export = store.export_snapshot()
        if (size := transfer.export.poll_size()) is None:
            transfer.poll_ms = now_ms + POLL_MS
            return
        if transfer.sent_count:
            bytes_max = FIRST_BLOCK_BYTES_MAX if transfer.sent_count < WINDOW_BLOCKS else BLOCK_BYTES_MAX
            bytes_max = min(bytes_max, self._profile.tuning.batch_bytes_max)
            data = transfer.export.read_block(transfer.offset, bytes_max)
            transfer.offset += len(data)
        else:
            data = encode_header(store.snapshot_layout, row_count=store.tree.root.row_count, size=size)
        transfer.checksum = chain_checksum(transfer.checksum, data)
        self._outbox.send(peer, SnapshotBlock(transfer.session, transfer.sent_count, transfer.checksum, data))
        transfer.sent_count += 1
        if transfer.offset == size:
            self._effects.count("snapshots_sent")
            self._finished.append((peer, transfer.expires_ms))
            self._end(peer)

    def _cancel(self, peer: Address, session: int) -> None:
        """After a refusal alone, the receiver would try another source."""
        self._outbox.send(peer, SnapshotCancel(is_link_slow=True))
        self._refuse(peer, session)

    def _refuse(self, peer: Address, session: int) -> None:
        self._end(peer)
        self._outbox.send(peer, SnapshotBlock(session, 0, 0, b""))

    def _end(self, peer: Address) -> None:
        transfer = self._transfers.pop(peer, None)
        if transfer is not None and transfer.export is not None:
            transfer.export.close()
