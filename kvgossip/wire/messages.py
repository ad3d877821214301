"""All messages between replicas, as frozen values. Messages are one-way: an answer is another message.

Entries travel as opaque canonical bytes. An entry above ``inline_bytes_max`` is not carried but *offered*,
and fetched in chunks by whoever needs it. Lists of fixed-width things (fingerprints, rows of hashes) travel
packed in one bytes field, so that no frame decodes into many small objects.

The attributes of a class travel in their order here (``wire/codec.py``), so a new one goes last.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from kvgossip.model.aggregate import Mass
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Generation, Key, ReplicaId, StartNumber
from kvgossip.model.member import Member, MemberClaim


class InlineEntry(NamedTuple):
    """An entry, whole."""

    key: Key
    data: bytes


@dataclass(frozen=True, slots=True)
class Offer:
    """An entry too large to carry: fetch it by ``ChunkAsk`` if its ``dots`` or ``digest`` are news to you."""

    key: Key
    digest: int
    size: int
    dots: tuple[Dot, ...]


# -- acquaintance ----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ReplicaInfo:
    """A start of a replica, and the greatest counter that is known of its dots."""

    replica: ReplicaId
    generation: Generation
    start_number: StartNumber
    counter: int


NO_START = StartNumber(0)


class DiscoveryState(IntEnum):
    """Whether a node still looks for its cluster (``node/membership/seed_discovery.py``)."""

    UNKNOWN = 0
    """Not filled in yet: that happens at sending."""
    LOOKING = 1
    """It has seeds at which no member has answered yet."""
    ALONE = 2
    """It looks for none, and may be taken in: it knows nobody, or there is no data yet."""
    SETTLED = 3


@dataclass(frozen=True, slots=True)
class Hello:
    """The first message of a connection. It is answered until each side knows what the other knows of it.

    ``me`` is the sender. ``you`` is what it knows of the receiver, None if it has not heard from it yet.
    ``has_your_word`` is True once the receiver has said what it knows of the sender. Both are about the
    receiver's start ``your_start`` (``NO_START``: about none), and say nothing to a later start.
    """

    sender: ReplicaInfo
    receiver: ReplicaInfo | None
    has_receiver_report: bool
    receiver_start: StartNumber
    cluster: bytes = b""
    """The identity of the sender's cluster, filled in at sending."""
    digest_seed: int = 0
    is_same_cluster: bool = False
    """The sender counts the receiver to its cluster."""
    has_data: bool = False
    """The sender, or its cluster, holds data."""
    discovery: DiscoveryState = DiscoveryState.UNKNOWN
    is_unconditional: bool = False
    """``is_kin`` holds whatever the receiver has joined meanwhile: it is a member, or an operator asked."""
    name: str = ""
    """What people call the sender."""
    features: int = 0
    """The ``FEATURES`` of its release, filled in at sending."""
    repair_bytes_per_s: int = 0
    """The sender's bandwidth limit for repair, filled in at sending; 0 if it has none."""
    entry_count: int = 0
    """The size of the sender's copy of the data; 0 if that copy is incomplete."""
    incomplete_version: int = 0
    """The version of the sender's member record if its copy is incomplete, otherwise 0."""


# -- failure detection (SWIM: Das, Gupta, Motivala 2002; nack: Dadgar, Phillips, Currey 2017) -------------


@dataclass(frozen=True, slots=True)
class Ping:
    """Are you there, ``target``? ``wall_ms``: the sender's uncorrected wall time, filled in at sending."""

    sequence: int
    target: ReplicaId
    wall_ms: int = 0


@dataclass(frozen=True, slots=True)
class Ack:
    """The answer to a ``Ping``. A helper sends it, too, when the target that it pinged has answered.

    ``table``: the fingerprint of the sender's member table.
    """

    sequence: int
    table: int
    wall_ms: int = 0


@dataclass(frozen=True, slots=True)
class PingReq:
    """Ping ``target`` for me."""

    sequence: int
    target: ReplicaId


@dataclass(frozen=True, slots=True)
class Nack:
    """A helper's other answer to a ``PingReq``: it is well itself, but the target was silent."""

    sequence: int


# -- members (SYN, ACK, ACK2: van Renesse et al. 2008) ---------------------------------------------------


@dataclass(frozen=True, slots=True)
class Claim:
    """A standing without the record. ``by``: the node that suspects the member; 0 in all other states."""

    replica: ReplicaId
    claim: MemberClaim
    suspected_by: ReplicaId


@dataclass(frozen=True, slots=True)
class Record:
    """A member's record, and its standing as the sender knows it."""

    member: Member
    claim: MemberClaim
    gone_ms: int = 0
    """For how long the member has been down or gone; 0 if it is present, and from releases up to 0.3.0."""


@dataclass(frozen=True, slots=True)
class MemberDigest:
    """A summary of one member: the version of its record, and its standing."""

    replica: ReplicaId
    version: int
    claim: MemberClaim


@dataclass(frozen=True, slots=True)
class MemberSyn:
    """Summaries of the sender's member table, to be compared with the receiver's.

    ``is_whole``: the sender does not know members that are not mentioned.
    """

    digests: tuple[MemberDigest, ...]
    is_complete: bool


@dataclass(frozen=True, slots=True)
class MemberAck:
    """The answer to a ``MemberSyn``: what is newer here, and in ``asked`` whose newer records are wanted.

    ``digests``: summaries of a part of the answering node's table; none if the SYN was whole. ``has_more``:
    not everything fitted.
    """

    digests: tuple[MemberDigest, ...]
    records: tuple[Record, ...]
    claims: tuple[Claim, ...]
    requested: tuple[ReplicaId, ...]
    has_more: bool


@dataclass(frozen=True, slots=True)
class MemberAck2:
    """The answer to a ``MemberAck``: the records that it asked for, and what is newer than its digests."""

    records: tuple[Record, ...]
    claims: tuple[Claim, ...]


@dataclass(frozen=True, slots=True)
class MemberNews:
    """What changed in the member table. Travels alone, or behind another message in its frame."""

    records: tuple[Record, ...]
    claims: tuple[Claim, ...]


# -- rumors (Demers et al. 1987) -------------------------------------------------------------------------


class SupersededWrites(NamedTuple):
    """Writes that an item of a push took the place of before everybody had them.

    ``place``: that of the item in the answer, which counts entries first.
    """

    item_index: int
    clock: bytes


class DeliveryConfirmation(NamedTuple):
    """What a push from the log of its sender's own writes says besides (``protocol/gossip/replication_log.py``).

    The members with the fingerprint ``members`` all have the writes at the positions from ``had_from`` to
    before ``had_to``, and are sent those of this push. The word that all have these, too, should come
    within ``wait_ms``.
    """

    members: int
    acked_from: int
    acked_to: int
    wait_ms: int = 0


NOT_ALL_REACHABLE = 0
"""In the place of a fingerprint: some live member does not answer, so news is to be passed on."""
REPLAY_MARKER = DeliveryConfirmation(NOT_ALL_REACHABLE, 1, 0)
"""The push has writes that its receiver has missed while it was away. They are not to be passed on.

From ``BACKLOG_SINCE`` on, this note may have a ``wait_ms``: more such writes follow within that time.
"""


@dataclass(frozen=True, slots=True)
class RumorPush:
    """Hot versions. Answered once they are durable; one that has only a ``note`` is not.

    ``relay_to``: the zones to which the receiver should forward them (from ``RELAYS_SINCE`` on).
    """

    sequence: int
    entries: tuple[InlineEntry, ...]
    offers: tuple[Offer, ...]
    superseded: tuple[SupersededWrites, ...] = ()
    confirmation: DeliveryConfirmation | None = None
    relay_to: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RumorAnswer:
    """One byte for each item of the push, entries first: 1 if it was news, 0 if it was known already."""

    sequence: int
    was_new: bytes


@dataclass(frozen=True, slots=True)
class RumorPull:
    """Asks for hot versions. Answered by a ``RumorPush``, or not at all if there are none."""


# -- transfer of large entries ---------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ChunkAsk:
    """Asks for the bytes of an offered entry from ``offset`` on."""

    key: Key
    digest: int
    offset: int


@dataclass(frozen=True, slots=True)
class Chunk:
    """Bytes of an entry from ``offset``; empty if the sender no longer holds this version of it."""

    key: Key
    digest: int
    offset: int
    data: bytes


# -- anti-entropy exchange -------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ExchangeOpen:
    """Begins an exchange: the peer compares roots. ``salt`` blinds its truncated fingerprints.

    ``frontier`` names the frontier in effect at the sender (``model/gc/horizon.py``). ``is_behind``: the sender
    has heard of a later one and has not seen enough for it, so it may hold what all others have forgotten.
    """

    session: int
    salt: int
    root: int
    row_count: int
    clock_hash: int
    gc_horizon_id: int = 0
    is_behind: bool = False


@dataclass(frozen=True, slots=True)
class ExchangeOpened:
    """The answer to ``ExchangeOpen``. If the roots differ, it has the fingerprints of the level below.

    ``clock`` is the sender's, for a node that is behind; empty for all others.
    """

    session: int
    root: int
    row_count: int
    clock_hash: int
    fingerprints: bytes
    clock: bytes = b""


@dataclass(frozen=True, slots=True)
class RangeChildren:
    """The 32-bit fingerprints of the ranges one level below a range."""

    prefix: int
    bits: int
    fingerprints: bytes


@dataclass(frozen=True, slots=True)
class RangeRows:
    """All rows of a range, each as one number.

    A row begins with what the range leaves open of its hash, in whole bytes. Then come 32 bits of the salted
    digest and 48 bits for the milliseconds of the stamp: 16 bytes in a range of 16 bits. The milliseconds
    show which side has the later entry. They are 0 if a merge needs both entries.
    """

    prefix: int
    bits: int
    rows: bytes


@dataclass(frozen=True, slots=True)
class Compare:
    """Asks what differs in these ranges. ``bytes_max`` is as in ``Fetch``."""

    session: int
    sequence: int
    children: tuple[RangeChildren, ...]
    rows: tuple[RangeRows, ...]
    bytes_max: int = 0


@dataclass(frozen=True, slots=True)
class Compared:
    """The answer to ``Compare``. What it does not mention is equal.

    Of a range that was described by children it describes those that differ, each by rows or by its children.
    What does not fit is only named in ``undescribed`` (prefix and bits, 9 bytes each).

    Of a range that was described by rows it has the sender's entries that are different or additional, and in
    ``wanted`` (8 bytes each) the hashes at which the sender lacks a row. The last ``earlier_count`` of them
    are those at which it has a row with an earlier stamp.
    """

    session: int
    sequence: int
    children: tuple[RangeChildren, ...]
    rows: tuple[RangeRows, ...]
    entries: tuple[InlineEntry, ...]
    offers: tuple[Offer, ...]
    wanted: bytes
    undescribed: bytes
    earlier_count: int = 0


@dataclass(frozen=True, slots=True)
class Fetch:
    """Asks for all entries in some ranges of hashes (16 bytes each, both ends included).

    ``after``: go on behind this key at the first hash of the first range; empty at the beginning.
    ``bytes_max``: the response is full at this size; 0 leaves the size to the responder.
    """

    session: int
    sequence: int
    ranges: bytes
    after: bytes
    bytes_max: int = 0


@dataclass(frozen=True, slots=True)
class Fetched:
    """The answer to ``Fetch``: all entries in the first ``done_count`` ranges.

    If more ranges were asked for, the next one is sent up to the position (``next_hash``, ``next_after``).
    """

    session: int
    sequence: int
    entries: tuple[InlineEntry, ...]
    offers: tuple[Offer, ...]
    done_count: int
    next_hash: int
    next_after: bytes


@dataclass(frozen=True, slots=True)
class Give:
    """Asks the peer to merge entries.

    The first ``later_count`` items, entries first, have a later stamp than what the peer has at their hashes.
    """

    session: int
    sequence: int
    entries: tuple[InlineEntry, ...]
    offers: tuple[Offer, ...]
    later_count: int = 0

    @property
    def later_keys(self) -> list[Key]:
        keys = [entry.key for entry in self.entries] + [offer.key for offer in self.offers]
        return keys[: self.later_count]


@dataclass(frozen=True, slots=True)
class Given:
    """The answer to ``Give``, once the entries are durable. ``refused_count`` of them could not be merged.

    ``tied`` is about the first ``later_count`` items: the hashes (8 bytes each) at which the sender now also
    has another key. ``dead`` is empty, or has one byte for each item, entries first: 0, or one of the
    verdicts of ``model/gc/resurrection.py``.
    """

    session: int
    sequence: int
    rejected_count: int
    collisions: bytes = b""
    stale_decisions: bytes = b""


@dataclass(frozen=True, slots=True)
class ClockShare:
    """A part of the clock that opened the exchange; empty if not every difference was settled.

    ``root`` is the sender's present root. ``index`` counts parts from 0.
    """

    session: int
    sequence: int
    index: int
    clock: bytes
    root: int


@dataclass(frozen=True, slots=True)
class ClockShared:
    """The answer to ``ClockShare``: the same part of the answering node's clock, which has ``part_count``."""

    session: int
    sequence: int
    part_count: int
    clock: bytes
    root: int


@dataclass(frozen=True, slots=True)
class ExchangeOver:
    """The sender has no such session, or no longer. Both sides of an exchange can send this.

    ``is_busy``: the sender is in another exchange, so try again soon. Otherwise it has ended the session, has
    restarted, or answers too many exchanges already.
    """

    session: int
    is_busy: bool


# -- convergence check -----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class RootAsk:
    """Asks for the root, to check whether all members agree."""

    sequence: int


@dataclass(frozen=True, slots=True)
class RootAnswer:
    sequence: int
    root: int
    row_count: int
    clock_hash: int


# -- who has a write -------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class WriteAsk:
    """Does the receiver have the write ``dot`` on its disk? If it does not, it answers once it does.

    It waits for ``wait_ms`` at most, and then says no.
    """

    number: int
    dot: Dot
    wait_ms: int


@dataclass(frozen=True, slots=True)
class RangeAsk:
    """``WriteAsk`` for all writes of one writer, from the counter ``first`` up to ``dot``."""

    number: int
    dot: Dot
    wait_ms: int
    first: int


@dataclass(frozen=True, slots=True)
class WriteTold:
    """The answer to ``WriteAsk`` and ``RangeAsk``."""

    number: int
    has_write: bool


# -- the writer id of a start ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class WriterAsk:
    """May this start go on under the writer id that its directory keeps?"""

    start_number: StartNumber
    writer: ReplicaId


@dataclass(frozen=True, slots=True)
class WriterAnswer:
    """The answer to ``WriterAsk``: the greatest counter that the sender has seen of the writer id.

    ``members``: the fingerprint of the set of members that the sender knows.
    """

    start_number: StartNumber
    writer: ReplicaId
    counter: int
    members: int


# -- the frontier: which tombstones may go for good -------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ClockAsk:
    """Asks a member for its committed clock, unless that has the hash ``clock_hash``."""

    number: int
    clock_hash: int


@dataclass(frozen=True, slots=True)
class ClockTold:
    """The answer to ``ClockAsk``. ``clock`` is empty if it has the hash that was asked with.

    The sender makes no write with a stamp up to ``until`` any more. ``members``: the fingerprint of the set
    of members that it waits for. ``closed_ms``: what had ended for good by then is removed there.
    """

    number: int
    members: int
    until: int
    clock: bytes
    cleared_ms: int = 0


@dataclass(frozen=True, slots=True)
class FrontierDraft:
    """Asks for an answer as soon as the receiver's committed clock covers ``clock``."""

    number: int
    clock: bytes


@dataclass(frozen=True, slots=True)
class FrontierCovered:
    """The answer to ``FrontierDraft``."""

    number: int


@dataclass(frozen=True, slots=True)
class FrontierShare:
    """The frontier in effect at the sender, encoded."""

    gc_horizon: bytes


# -- leaving ---------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class HandoverAsk:
    """A node that leaves asks whether the receiver stays, and which writes it holds."""


@dataclass(frozen=True, slots=True)
class HandoverTold:
    """The answer to ``HandoverAsk``, from the start with this ``generation``.

    ``clock`` is the committed clock. It is empty if the sender leaves too, or if it does not fit a frame.
    """

    generation: Generation
    stays: bool
    clock: bytes


# -- zones -----------------------------------------------------------------------------------------------

GATEWAY_WAIT_MS_MAX = (1 << 32) - 1


@dataclass(frozen=True, slots=True)
class GatewayAsk:
    """Asks the sender's own gateway to sync with ``zone``, unless it did so in the last ``waited_ms``."""

    zone: str
    waited_ms: int


class GatewayOutcome(IntEnum):
    PENDING = 0
    SYNCED = 1
    FAILED = 2
    """The gateway cannot reach the other zone's gateway, so the node that asked should try for itself."""


@dataclass(frozen=True, slots=True)
class GatewayAnswer:
    zone: str
    outcome: GatewayOutcome


@dataclass(frozen=True, slots=True)
class RouteAsk:
    """Asks whether the receiver can relay writes to ``zone``. It responds once it has reached that zone."""

    zone: str


@dataclass(frozen=True, slots=True)
class RouteAnswer:
    """Confirms a ``RouteAsk``, or reports that the sender could not relay a push to ``zone``."""

    zone: str
    is_reachable: bool


# -- aggregates (push-sum: Kempe, Dobra, Gehrke 2003) ----------------------------------------------------


@dataclass(frozen=True, slots=True)
class AggregatePush:
    """One half of what the sender held of an epoch.

    The epoch is named by its number and by the node that began it, its ``starter``. ``sequence`` names the
    share: it is sent again until it is answered. ``left_ms`` is the time until the epoch ends.
    """

    epoch: int
    starter: ReplicaId
    sequence: int
    remaining_ms: int
    mass: Mass


@dataclass(frozen=True, slots=True)
class AggregateAnswer:
    """The answer to ``AggregatePush``: the epoch that its sender is in.

    The share was taken if it belongs to this epoch.
    """

    epoch: int
    starter: ReplicaId
    sequence: int


GcMessage = ClockAsk | ClockTold | FrontierDraft | FrontierCovered | FrontierShare
ExchangeRequest = Compare | Fetch | Give | ClockShare
ExchangeResponse = Compared | Fetched | Given | ClockShared
ExchangeMessage = ExchangeOpen | ExchangeOpened | ExchangeRequest | ExchangeResponse | ExchangeOver
Message = (
    Hello
    | Ping
    | Ack
    | PingReq
    | Nack
    | MemberSyn
    | MemberAck
    | MemberAck2
    | MemberNews
    | RumorPush
    | RumorAnswer
    | RumorPull
    | ChunkAsk
    | Chunk
    | ExchangeMessage
    | RootAsk
    | RootAnswer
    | WriteAsk
    | RangeAsk
    | WriteTold
    | HandoverAsk
    | HandoverTold
    | GatewayAsk
    | GatewayAnswer
    | RouteAsk
    | RouteAnswer
    | WriterAsk
    | WriterAnswer
    | GcMessage
    | AggregatePush
    | AggregateAnswer
)
