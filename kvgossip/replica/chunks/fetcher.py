"""Fetches large entries in chunks (lazy push): a peer offers an entry, and this node pulls it.

An entry is split into byte ranges and never by sibling: a part with only some siblings but the full version
vector would imply that the others were overwritten. Pulling lets the receiver bound its own memory. An entry
is identified by its digest, so chunks of two versions never mix.

Each entry is one ``Transfer``. Suppose that peer A offers an entry, and B then offers the same version. The
transfer keeps fetching from A, and remembers B as its *alternate*. Either may be down, so after a timeout the
two swap roles, and the missing chunks are requested from B.

If the peer no longer has the version, the transfer ends, and its outcome names the version to fetch instead.

After too many timeouts, a transfer is *suspended*: it is reported as failed, but keeps its chunks for a
while, and resumes when any peer offers that version again. A transfer that receives invalid data is
discarded.

An offer from anti-entropy is subject to the bandwidth limit for repair with that peer, if there is one
(``flow_control/token_bucket.py``). An offer from gossip is never limited.

Unfinished entries take at most ``transfer_bytes_max``. An offer that does not fit is left to a later
anti-entropy exchange.
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import NamedTuple

from kvgossip.config import CHUNK_BYTES, MERGED_ENTRY_BYTES_MAX, Tuning
from kvgossip.model.ids import Address, Key
from kvgossip.replica.chunks.source import ChunkSource, Transfer
from kvgossip.replica.flow_control.congestion_window import CongestionWindow
from kvgossip.replica.flow_control.token_bucket import BandwidthLimit
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import Chunk, Offer

TRIES_MAX = 5
"""After this many timeouts in a row, the transfers from a peer are suspended."""
BUSY_TRIES_MAX = 20
"""The same limit while the link carries other data, behind which the chunks may be queued."""
IDLE_SOURCES_MAX = 64
"""The number of peers without a running transfer whose window is kept, so that it need not grow again."""
SUSPENDED_MS = 600_000
"""How long the chunks of a failed transfer are kept, unless their memory is needed sooner."""

VersionId = tuple[Key, int]
"""A version of an entry: key and digest."""
type DigestOf = Callable[[Key, bytes], int]


@dataclass(frozen=True, slots=True)
class TransferOutcome:
    """The result of a finished transfer. ``data`` is None if the entry was not received.

    ``failure`` then gives the reason, or is empty if the version was merely overwritten on the peer.
    """

    offer: Offer
    source: Address
    data: bytes | None
    failure: str = ""
    successor: Offer | None = None
    """The version that has overwritten it on the peer."""


class ChunkFetcher:
    def __init__(self, tuning: Tuning, digest_of: DigestOf, outbox: Outbox) -> None:
        self._tuning = tuning
        self._digest_of = digest_of
        self._outbox = outbox
        self._active: dict[VersionId, Transfer] = {}
        self._sources: dict[Address, ChunkSource] = {}
        self._idle_windows: dict[Address, CongestionWindow] = {}
        self._size_max = min(MERGED_ENTRY_BYTES_MAX, tuning.transfer_bytes_max)
        self._memory = TransferMemory(tuning.transfer_bytes_max)

    def begin(
        self,
        offer: Offer,
        peer: Address,
        now_ms: int,
        bandwidth: BandwidthLimit | None = None,
        *,
        is_successor: bool = False,
    ) -> bool:
        """Start fetching an offered entry, or join its transfer. Return False if it is empty or does not fit.

        ``bandwidth`` is None for an offer that is exempt from the bandwidth limit. Such an offer also lifts
        the limit from a running transfer of the same version. A successor is requested before all waiting
        entries, because its turn has already come, and the peer keeps it only for a while.
        """
        version_id = (offer.key, offer.digest)
        existing = self._active.get(version_id)
        if existing is not None:
            if peer != existing.peer:
                existing.alternate = peer
            if bandwidth is None and existing.bandwidth is not None:
                self._lift_limit(existing, peer, now_ms)
            return True
        if not 0 < offer.size <= self._size_max:
            return False
        # Taking the chunks of a suspended transfer frees its reservation, so resuming always finds room.
        transfer = Transfer(offer, peer, bandwidth, chunks=self._memory.take_saved_chunks(offer))
        if not self._memory.try_reserve(offer):
            return False
        self._active[version_id] = transfer
        self._request_or_retire(self._attach(transfer, now_ms, is_next=is_successor), now_ms)
        return True

    def prioritize(self, offer: Offer) -> None:
        """Fetch an entry before all waiting ones, because a client needs it. Call ``begin`` first."""
        transfer = self._active[offer.key, offer.digest]
        self._sources[transfer.peer].prioritize(transfer)

    def find_waiting(self, key: Key, peer: Address) -> Offer | None:
        """Return a large version of ``key`` that ``peer`` has offered, and whose transfer has not begun."""
        source = self._sources.get(peer)
        return None if source is None else source.find_waiting(key)

    def replace_waiting(self, waiting: Offer, offer: Offer) -> bool:
        """Give the place of a waiting transfer to a later version of its key. Return False if it cannot."""
        if (offer.key, offer.digest) in self._active or not CHUNK_BYTES <= offer.size <= self._size_max:
            return False
        if not self._memory.try_exchange(waiting, offer):
            return False
        transfer = self._active[offer.key, offer.digest] = self._active.pop((waiting.key, waiting.digest))
        transfer.offer, transfer.alternate, transfer.unrequested = offer, None, deque()
        transfer.unrequested.extend(transfer.offsets)
        return True

    def handle_chunk(self, sender: Address, chunk: Chunk, now_ms: int) -> TransferOutcome | None:
        """Store a received chunk. Return the outcome if this finishes its transfer."""
        transfer = self._active.get((chunk.key, chunk.digest))
        if transfer is None:
            return None
        is_missing = chunk.offset in transfer.offsets and chunk.offset not in transfer.chunks
        # The alternate may still answer a request from before the two swapped roles. Its data is welcome, but
        # its empty chunk ("this version is gone") says nothing about the current peer.
        is_data_from_alternate = sender == transfer.alternate and bool(chunk.data)
        is_expected_sender = sender == transfer.peer or is_data_from_alternate
        if not is_missing or not is_expected_sender:
            return None
        source = self._sources[transfer.peer]
        if sender == source.address:
            source.record_progress(transfer, chunk, now_ms)
        outcome = self._store_chunk(source, transfer, chunk)
        self._request_or_retire(source, now_ms)
        return outcome

    def handle_connected(self, peer: Address, now_ms: int) -> None:
        """Retransmit all requests after a reconnect, because frames on the old connection are lost."""
        source = self._sources.get(peer)
        if source is not None:
            source.retransmit_all(now_ms)

    def handle_timer(self, now_ms: int) -> list[TransferOutcome]:
        """Retransmit overdue requests, and return the transfers that have run out of retries."""
        self._memory.drop_expired(now_ms)
        for source in list(self._sources.values()):
            if source.resume_at_ms is not None and source.resume_at_ms <= now_ms:
                self._request_or_retire(source, now_ms)
        overdue = [
            source
            for source in self._sources.values()
            if source.has_requests and source.timeout_at_ms() <= now_ms
        ]
        if not overdue:
            return []
        outcomes = []
        for source in overdue:
            outcomes += self._time_out(source, now_ms)
        for source in list(self._sources.values()):  # transfers may have moved to any of them
            self._request_or_retire(source, now_ms)
        return outcomes

    def is_active(self, key: Key, digest: int) -> bool:
        return (key, digest) in self._active

    def missing_bytes(self) -> dict[VersionId, int]:
        """Return how many bytes each unfinished entry still lacks."""
        return {
            version_id: transfer.offer.size - transfer.received_bytes
            for version_id, transfer in self._active.items()
        }

    def next_deadline_ms(self) -> int | None:
        deadlines = [source.timeout_at_ms() for source in self._sources.values() if source.has_requests]
        deadlines += [
            source.resume_at_ms for source in self._sources.values() if source.resume_at_ms is not None
        ]
        if self._memory.suspended:
            deadlines.append(self._memory.oldest_suspended().drop_at_ms)
        return min(deadlines, default=None)

    def check_invariants(self) -> None:
        self._memory.check_invariants(self._active.values())
        assert len(self._idle_windows) <= IDLE_SOURCES_MAX
        for source in self._sources.values():
            source.check_invariants()
        for transfer in self._active.values():
            self._sources[transfer.peer].check_transfer(transfer)

    # -- chunks

    def _store_chunk(self, source: ChunkSource, transfer: Transfer, chunk: Chunk) -> TransferOutcome | None:
        if not chunk.data:  # the peer no longer holds this version
            is_valid = chunk.successor is not None and chunk.successor.key == chunk.key
            return replace(self._finish(transfer, None), successor=chunk.successor if is_valid else None)
        expected = transfer.size_at(chunk.offset)
        if len(chunk.data) != expected:
            return self._finish(
                transfer, None, f"a chunk had {len(chunk.data):,} bytes instead of {expected:,}"
            )
        transfer.chunks[chunk.offset] = chunk.data
        source.mark_received(transfer, chunk.offset)
        if len(transfer.chunks) < len(transfer.offsets):
            return None
        data = b"".join(transfer.chunks[offset] for offset in sorted(transfer.chunks))
        if self._digest_of(chunk.key, data) != chunk.digest:
            return self._finish(transfer, None, "the data does not match the digest that the peer announced")
        return self._finish(transfer, data)

    def _finish(self, transfer: Transfer, data: bytes | None, failure: str = "") -> TransferOutcome:
        offer = transfer.offer
        if data is None:
            self._sources[transfer.peer].remove({transfer})
        del self._active[offer.key, offer.digest]
        self._memory.release(offer)
        return TransferOutcome(offer, transfer.peer, data, failure)

    # -- requests

    def _attach(self, transfer: Transfer, now_ms: int, *, is_next: bool = False) -> ChunkSource:
        address = transfer.peer
        source = self._sources.get(address)
        if source is None:
            bytes_max = self._tuning.chunks_in_flight_max * CHUNK_BYTES
            window = self._idle_windows.pop(address, None) or CongestionWindow(bytes_max)
            source = self._sources[address] = ChunkSource(address, window, self._tuning, self._outbox, now_ms)
        source.add(transfer, is_next=is_next)
        return source

    def _request_or_retire(self, source: ChunkSource, now_ms: int) -> None:
        source.fill_window(now_ms)
        if source.is_idle:
            del self._sources[source.address]
            self._idle_windows[source.address] = source.window
            if len(self._idle_windows) > IDLE_SOURCES_MAX:
                del self._idle_windows[next(iter(self._idle_windows))]

    def _lift_limit(self, transfer: Transfer, offered_by: Address, now_ms: int) -> None:
        """Stop throttling a transfer, because its version was offered again without a bandwidth limit."""
        source = self._sources[transfer.peer]
        transfer.bandwidth = None
        if offered_by != source.address:  # the limit still applies to the first peer
            source.remove({transfer})
            transfer.peer, transfer.alternate = offered_by, None
            self._request_or_retire(self._attach(transfer, now_ms), now_ms)
        else:
            source.handle_limit_lifted(transfer)
        self._request_or_retire(source, now_ms)  # a switch may have taken its last transfer

    # -- timeouts

    def _time_out(self, source: ChunkSource, now_ms: int) -> list[TransferOutcome]:
        """Handle a stalled source: suspend its transfers, move them to their alternates, or retransmit."""
        is_busy = self._outbox.backlog.is_busy(source.address, now_ms)
        transfers = [transfer for transfer in self._active.values() if transfer.peer == source.address]
        source.count_failed_try(transfers)
        tries_max = BUSY_TRIES_MAX if is_busy else TRIES_MAX
        failed = {transfer for transfer in transfers if transfer.tries >= tries_max}
        with_alternate = {transfer for transfer in transfers if transfer.alternate is not None}
        source.remove(failed | with_alternate)
        source.retransmit_with_backoff(now_ms, is_link_busy=is_busy)
        outcomes = []
        for transfer in transfers:
            if transfer in failed:
                outcomes.append(self._suspend(transfer, now_ms))
            elif transfer.alternate is not None:
                transfer.peer, transfer.alternate = transfer.alternate, transfer.peer
                self._attach(transfer, now_ms)
        return outcomes

    def _suspend(self, transfer: Transfer, now_ms: int) -> TransferOutcome:
        offer = transfer.offer
        del self._active[offer.key, offer.digest]
        self._memory.suspend(transfer, now_ms)
        failure = (
            f"the peer stopped sending after {transfer.received_bytes:,} of {offer.size:,}"
            " bytes; anti-entropy will resume the transfer"
        )
        return TransferOutcome(offer, transfer.peer, None, failure)


# -- memory


class SuspendedTransfer(NamedTuple):
    transfer: Transfer
    drop_at_ms: int


class TransferMemory:
    """Bounds the memory of unfinished entries.

    A transfer reserves the whole size of its entry when it starts, and keeps it while it is suspended.
    Suspended transfers are dropped after a while, or earlier, oldest first, to make room for new ones.

    Invariant: the reservations of running and suspended transfers add up to at most ``bytes_max``.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes_reserved = 0
        self.suspended: dict[tuple[Key, int], SuspendedTransfer] = {}
        """By the entry's key and digest, oldest first."""

    def try_reserve(self, offer: Offer) -> bool:
        """Reserve memory for an entry. Return False if running transfers leave no room for it."""
        while self._bytes_reserved + _reserved_for(offer) > self._bytes_max:
            if not self.suspended:
                return False
            self._drop(self.oldest_suspended())
        self._bytes_reserved += _reserved_for(offer)
        return True

    def try_exchange(self, reserved: Offer, offer: Offer) -> bool:
        """Move a reservation to another version. Return False, and keep it, if that does not fit."""
        self.release(reserved)
        self.take_saved_chunks(offer)  # a version is never both running and suspended
        if self.try_reserve(offer):
            return True
        self._bytes_reserved += _reserved_for(reserved)
        return False

    def release(self, offer: Offer) -> None:
        self._bytes_reserved -= _reserved_for(offer)

    def suspend(self, transfer: Transfer, now_ms: int) -> None:
        offer = transfer.offer
        if transfer.chunks:
            self.suspended[offer.key, offer.digest] = SuspendedTransfer(transfer, now_ms + SUSPENDED_MS)
        else:
            self.release(offer)

    def take_saved_chunks(self, offer: Offer) -> dict[int, bytes]:
        """Remove the suspended transfer of this version, if there is one, and return its chunks by offset."""
        suspended = self.suspended.get((offer.key, offer.digest))
        if suspended is None:
            return {}
        self._drop(suspended)
        earlier = suspended.transfer
        return earlier.chunks if earlier.offer.size == offer.size else {}

    def drop_expired(self, now_ms: int) -> None:
        for suspended in list(self.suspended.values()):
            if suspended.drop_at_ms <= now_ms:
                self._drop(suspended)

    def oldest_suspended(self) -> SuspendedTransfer:
        return next(iter(self.suspended.values()))

    def check_invariants(self, running: Iterable[Transfer]) -> None:
        unfinished = [*running, *(suspended.transfer for suspended in self.suspended.values())]
        assert self._bytes_reserved == sum(_reserved_for(transfer.offer) for transfer in unfinished)
        assert self._bytes_reserved <= self._bytes_max

    def _drop(self, suspended: SuspendedTransfer) -> None:
        offer = suspended.transfer.offer
        del self.suspended[offer.key, offer.digest]
        self.release(offer)


def _reserved_for(offer: Offer) -> int:
    """Return the memory charged for an entry: at least one chunk, to bound the number of transfers."""
    return max(offer.size, CHUNK_BYTES)
