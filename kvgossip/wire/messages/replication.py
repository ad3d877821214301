"""The messages that replicate entries: gossip, the chunks of large entries, and anti-entropy."""

from typing import Annotated, TypeVar

from msgspec import Meta

from kvgossip.config import MERGED_ENTRY_BYTES_MAX
from kvgossip.model.ids import ROW_KEY_BYTES_MAX
from kvgossip.wire.adapters import Positional, array_of, or_empty
from kvgossip.wire.fields import U32, U64, U128, Dot, Items, Key, Zone, packed
from kvgossip.wire.handling import AntiEntropyHandling, GossipHandling, Lane, Locking, TransferHandling

_Size = Annotated[int, Meta(ge=0, le=MERGED_ENTRY_BYTES_MAX)]
"""The size of an encoded entry, or an offset into it."""


class InlineEntry(Positional):
    key: Key
    data: bytes


class Offer(Positional):
    """Announces a large entry (lazy push). A node that lacks its dots or digest sends ``ChunkAsk``."""

    key: Key
    digest: U128
    size: _Size
    dots: Items[Dot]


# -- rumors (Demers et al. 1987) -------------------------------------------------------------------------


class SupersededWrites(Positional):
    """Writes that were overwritten by one item of a ``RumorPush`` before they had reached every node.

    ``clock`` holds their dots. ``item_index`` identifies the overwriting item, counting the entries of the
    push first and then its offers.
    """

    item_index: U32
    clock: bytes


NO_ARC = 0
"""The value of ``arc_end`` in a batch that is sent on request, outside its first round."""
RUMOR_IDS_MAX = 2_048
"""The most batches that one list of a message names."""
_Item = TypeVar("_Item")
_Batches = Annotated[tuple[_Item, ...], Meta(max_length=RUMOR_IDS_MAX)]
ANNOUNCED_DOTS_BYTES_MAX = 256


class RumorPush(GossipHandling, tag=20):
    """Gossiped updates, which the receiver acknowledges with ``RumorAnswer`` once they are durable.

    Batches, single-key rumors and cross-zone replication share this message. ``sequence`` tells them apart
    (``wire/push_kinds.py``). ``relay_to`` lists the zones to which the receiver should forward the updates on
    the sender's behalf. The receiver's own zone stands for all others there. The two unused fields keep the
    positions of the later ones.

    In a batch, ``arc_end`` is the point on the ring up to which the receiver
    passes it on. A nonzero ``wait_ms`` asks it to allow that long for the first round.
    """

    lane, locking = Lane.WRITES, Locking.WAITS

    sequence: U64
    entries: Items[InlineEntry]
    offers: Items[Offer]
    superseded: Items[SupersededWrites] = ()
    unused_list: tuple[()] = ()
    relay_to: Items[Zone] = ()
    unused_flag: bool = False
    arc_end: U64 = NO_ARC
    wait_ms: U32 = 0


class RumorId(Positional):
    id: U64
    size: U32
    is_offer: bool
    """True if the batch's first round reaches the receiver through this sender, so nobody else pushes it."""
    dots: Annotated[bytes, Meta(max_length=ANNOUNCED_DOTS_BYTES_MAX)]
    """For a delayed batch, its dots as an encoded node clock. It may be empty."""


class RumorIds(GossipHandling, tag=24):
    """Announces hot batches. The receiver responds with ``RumorFeedback``, even if there are none."""

    lane, locking = Lane.WRITES, Locking.WAITS  # it must not overtake pushes

    number: U64
    rumors: _Batches[RumorId]


class RumorFeedback(GossipHandling, tag=25):
    """Says which batches the sender has, and which it requests. One that is on its way is in neither list.

    ``number`` is that of the announcement, or 0 if the feedback precedes it.
    """

    number: U64
    had: _Batches[U64]
    wanted: _Batches[U64]


class RumorConfirmation(GossipHandling, tag=26):
    """Says that all live members of the zone have the sender's batches. ``members`` is a hash of them."""

    members: U64
    ids: _Batches[U64]


class RumorAnswer(GossipHandling, tag=21):
    """Acknowledges a push with one byte per item, entries first: 1 if it was new, 0 if already known."""

    sequence: U64
    was_new: bytes
    has_contested: bool = False
    """True if a new ``kv`` value has not replaced all of its row (``replica/quorums/write_order.py``)."""
    writer: U64 = 0
    """The sender's writer ID, or 0 if that equals its replica ID."""


NO_SESSION = 0


class EarlyAck(GossipHandling, tag=27):
    """Says that pushes have arrived, but are not durable yet. It serves flow control only.

    With ``NO_SESSION``, the numbers are those of ``RumorPush`` messages, and otherwise of ``Give`` messages.
    """

    locking = Locking.WAITS

    session: U64
    sequences: _Batches[U64]


class RumorPull(GossipHandling, tag=22):
    """Requests the updates that the peer is still gossiping. It sends a ``RumorPush`` only if it has any."""


# -- transfer of large entries ---------------------------------------------------------------------------


class ChunkAsk(TransferHandling, tag=30):
    """Asks for the bytes of an offered entry from ``offset`` on."""

    key: Key
    digest: U128
    offset: _Size


class Chunk(TransferHandling, tag=31):
    """Bytes of an entry from ``offset``; empty if the sender no longer holds this version of it."""

    lane, locking = Lane.BULK, Locking.WAITS

    key: Key
    digest: U128
    offset: _Size
    data: bytes
    successor: Annotated[Offer | None, or_empty(array_of(Offer))] = None
    """With empty ``data``: the version that has replaced it at the sender, to be fetched instead."""


# -- anti-entropy exchange -------------------------------------------------------------------------------


_PrefixBits = Annotated[int, Meta(ge=0, le=64)]
"""The length of a key hash prefix, which is the depth of a Merkle tree node."""
_Position = Annotated[bytes, Meta(max_length=ROW_KEY_BYTES_MAX)]
"""The key after which a transfer resumes. It may be empty."""


class ExchangeOpen(AntiEntropyHandling, tag=40):
    """Starts an anti-entropy exchange with a comparison of Merkle roots.

    ``session`` identifies the exchange. Fingerprints below the root are truncated to 32 bits. They are mixed
    with a fresh ``salt``, so that a collision cannot hide the same difference twice.

    ``gc_horizon_id`` identifies the sender's GC horizon. ``is_behind`` means that the sender knows of a later
    horizon but lacks some of its writes, and so may hold stale rows. ``latest_horizon_id`` then identifies
    that one.
    """

    session: U64
    salt: U64
    root: U128
    row_count: U64
    clock_hash: U128
    gc_horizon_id: U64 = 0
    is_behind: bool = False
    latest_horizon_id: U64 = 0


class ExchangeOpened(AntiEntropyHandling, tag=41):
    """The response to ``ExchangeOpen``. If the roots differ, it has the fingerprints of the next level.

    ``clock`` is the responder's node clock if the initiator is behind the GC horizon, and otherwise empty.
    After a long partition each side may have its own horizon, so the initiator uses this clock to check
    whether the responder is behind too.
    """

    session: U64
    root: U128
    row_count: U64
    clock_hash: U128
    fingerprints: Annotated[bytes, packed(4)]
    clock: bytes = b""


class DeltaOpen(AntiEntropyHandling, tag=98):
    """Asks for a delta transfer of the rows above the key ``after`` whose dots ``clock`` lacks.

    The clock may overstate, and must never be adopted. If it is empty, the sender asks for nothing.
    """

    session: U64
    sequence: U64
    clock: bytes
    after: _Position


class DeltaOpened(AntiEntropyHandling, tag=99):
    """The response to ``DeltaOpen``, with the same request for the other direction.

    ``entry_count`` is about how many entries the responder will send, or 0 if it declines.
    """

    session: U64
    sequence: U64
    clock: bytes
    after: _Position
    entry_count: U64


class RangeChildren(Positional):
    """The 32-bit fingerprints of the ranges one level below a range."""

    prefix: U64
    bits: _PrefixBits
    fingerprints: Annotated[bytes, packed(4)]


class RangeRows(Positional):
    """Packed, fixed-width summaries of all rows in a hash range.

    Each has the bits of the key hash that follow the range's prefix, rounded up to bytes, then 32 bits of the
    salted digest and 48 bits of timestamp in milliseconds. That makes 16 bytes under a 16-bit prefix. The
    timestamp shows which side wins under last-write-wins. It is 0 for an entry that needs a full merge, such
    as a counter.
    """

    prefix: U64
    bits: _PrefixBits
    rows: bytes


class RangeSums(Positional):
    """The latest sums of a child of the root, newest first. Each is truncated to its low 4 bytes."""

    prefix: U64
    sums: Annotated[bytes, packed(4)]


class RangeChanges(Positional):
    """The changes to a child of the root since it had the truncated sum ``base``.

    ``added`` has 12 bytes for each changed key hash: the hash, and the truncated amount added to the sum.
    """

    prefix: U64
    base: U32
    added: Annotated[bytes, packed(12)]


class Compare(AntiEntropyHandling, tag=42):
    """Requests the differences within these ranges. ``bytes_max`` is as in ``Fetch``.

    A request with ``sums`` is a journal comparison, and has neither ``children`` nor ``rows``.
    """

    session: U64
    sequence: U64
    children: Items[RangeChildren]
    rows: Items[RangeRows]
    bytes_max: U32 = 0
    sums: Items[RangeSums] = ()


class Compared(AntiEntropyHandling, tag=43):
    """The response to ``Compare``. Anything that it does not mention is equal on both sides.

    For a range sent as child fingerprints, it describes each differing child by its rows or by its own
    children. Ranges that do not fit are only listed in ``undescribed`` (prefix and bits, 9 bytes each).

    For a range sent as rows, it contains the responder's differing or additional entries. ``wanted`` (8 bytes
    each) lists the key hashes of the rows that the responder needs: first those that it lacks, and then
    ``outdated_count`` at which its own row has an older timestamp.

    A journal comparison gets only ``changes`` and ``undescribed``. A range in neither has no common sum.
    """

    lane = Lane.BULK

    session: U64
    sequence: U64
    children: Items[RangeChildren]
    rows: Items[RangeRows]
    entries: Items[InlineEntry]
    offers: Items[Offer]
    wanted: Annotated[bytes, packed(8)]
    undescribed: Annotated[bytes, packed(9)]
    outdated_count: U32 = 0
    changes: Items[RangeChanges] = ()


class Fetch(AntiEntropyHandling, tag=44):
    """Requests all entries in the given hash ranges (16 bytes each, with inclusive bounds).

    ``after`` is the key after which to resume at the first hash of the first range, and is initially empty.
    ``bytes_max`` is the target size of the response, or 0 to let the responder choose.

    With ``is_delta``, it names no ranges, and requests the next entries of the session's delta transfer.
    """

    session: U64
    sequence: U64
    ranges: Annotated[bytes, packed(16)]
    after: _Position
    bytes_max: U32 = 0
    is_delta: bool = False


DELTA_END = b"\xff"
"""The position at the end of a delta transfer. It sorts after every key."""


class Fetched(AntiEntropyHandling, tag=45):
    """The response to ``Fetch``: all entries in the first ``done_count`` ranges.

    If more ranges were requested, the next one is included up to the position (``next_hash``,
    ``next_after``).

    In a delta transfer, ``delta_after`` is the last key that the sender has scanned, or ``DELTA_END``.
    ``delta_remaining`` is its estimate of the entries still to come, or 0 if it has none.
    """

    lane = Lane.BULK

    session: U64
    sequence: U64
    entries: Items[InlineEntry]
    offers: Items[Offer]
    done_count: U32
    next_hash: U64
    next_after: _Position
    delta_after: _Position = b""
    delta_remaining: U64 = 0


class Give(AntiEntropyHandling, tag=46):
    """Pushes entries for the peer to merge.

    The first ``newer_count`` items, counting entries before offers, are newer than the peer's rows at the
    same key hashes. The peer checks these for hash collisions, because ``RangeRows`` lists no keys.

    For example, the initiator has key X, and the peer has an older key Y with the same hash. The two look
    like versions of one key, so only X is sent. The peer finds Y beside it and reports the hash in
    ``Given.collisions``, and the initiator then fetches Y.

    ``delta_after`` and ``delta_remaining`` are as in ``Fetched``.
    """

    lane = Lane.BULK

    session: U64
    sequence: U64
    entries: Items[InlineEntry]
    offers: Items[Offer]
    newer_count: U32 = 0
    delta_after: _Position = b""
    delta_remaining: U64 = 0

    @property
    def newer_keys(self) -> list[Key]:
        keys = [entry.key for entry in self.entries] + [offer.key for offer in self.offers]
        return keys[: self.newer_count]


class Given(AntiEntropyHandling, tag=47):
    """The response to ``Give``, sent once the entries are durable. ``rejected_count`` could not be merged.

    ``collisions`` lists the key hashes (8 bytes each) among the first ``newer_count`` items at which the
    responder also has a different key, which the initiator then fetches. ``stale_decisions`` is either empty
    or has one byte per item, entries first, with a ``ROW_*`` constant from ``model/gc/resurrection.py``. It
    tells the initiator whether to drop or replace its copy, because the data was deleted and collected.
    """

    session: U64
    sequence: U64
    rejected_count: U32
    collisions: Annotated[bytes, packed(8)] = b""
    stale_decisions: bytes = b""


class ClockShare(AntiEntropyHandling, tag=48):
    """One part of the initiator's node clock as of the start of the exchange.

    If the exchange repaired every difference, the responder has all the writes in that clock, and may add
    their dots to its own clock. If a difference remains, ``clock`` is empty. A large clock is sent in several
    parts. ``root`` is the sender's current Merkle root, and ``index`` counts the parts from 0.
    """

    session: U64
    sequence: U64
    index: U32
    clock: bytes
    root: U128


class ClockShared(AntiEntropyHandling, tag=49):
    """The response to ``ClockShare``: the same part of the responder's clock, out of ``part_count``."""

    session: U64
    sequence: U64
    part_count: U32
    clock: bytes
    root: U128


class ExchangeOver(AntiEntropyHandling, tag=50):
    """Ends or rejects an exchange. Either side can send it.

    With ``is_busy``, the sender is in another exchange, and the peer should retry soon. Otherwise the sender
    has closed the session, has restarted, or is already serving too many exchanges.
    """

    session: U64
    is_busy: bool
