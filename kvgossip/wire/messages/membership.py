"""The messages of the handshake, failure detection and membership."""

from enum import IntEnum
from typing import Annotated, TypeVar

from msgspec import Meta, structs

from kvgossip.model import ids
from kvgossip.model.cluster_identity import ID_BYTES
from kvgossip.model.member import (
    INCARNATION_MAX,
    NODE_NAME_CHARS_MAX,
    TAG_KEY_CHARS_MAX,
    TAG_VALUE_CHARS_MAX,
    TAGS_MAX,
    AccountMode,
    Load,
    Member,
    MemberClaim,
    MemberState,
)
from kvgossip.model.redis_offer import (
    ADDRESSES_BYTES_MAX,
    LISTENER_CHARS_MAX,
    TERM_MAX,
    RedisOffer,
    RedisRole,
    ServiceAddress,
)
from kvgossip.wire.adapters import Adapter, Positional, array_of, or_empty, sent_as
from kvgossip.wire.fields import (
    U16,
    U32,
    U64,
    U128,
    AddressText,
    Generation,
    Metric,
    Problems,
    ReplicaId,
    StartNumber,
    WallMs,
    Zone,
    packed,
)
from kvgossip.wire.handling import (
    HandshakeHandling,
    MembershipHandling,
    ProbeHandling,
)

# -- handshake -------------------------------------------------------------------------------------------


_Name = Annotated[str, Meta(max_length=NODE_NAME_CHARS_MAX)]


class ReplicaInfo(Positional):
    """Identifies one process start of a replica, and how far its writes are known.

    ``counter`` is the highest known sequence number among the dots of that replica.
    """

    replica: ReplicaId
    generation: Generation
    start_number: StartNumber
    counter: U64


NO_START = ids.StartNumber(0)
"""Stands for an unknown process start. A real start number is never 0."""
ALIASES_MAX = 16
"""How many aliases a Hello reports. Each waiting node requests Hellos every second, so they stay small."""


class AddressAlias(Positional):
    """The sender has dialed one address, and found a node that advertises another."""

    dialed: AddressText
    advertised: AddressText


class DiscoveryState(IntEnum):
    """A node's progress in finding its cluster. ``replica/membership`` describes the states."""

    UNKNOWN = 0
    """A placeholder that is replaced when the message is sent."""
    LOOKING = 1
    ALONE = 2
    SETTLED = 3


class Standalone(IntEnum):
    """Whether a node has data that it stored alone (``replica/membership/merge_rule.py``)."""

    NO = 0
    OPEN = 1
    """New nodes may join it."""
    CLOSED = 2
    """No node may join it, because it was probably meant for the cluster of its seeds."""


class Hello(HandshakeHandling, tag=1):
    """The handshake message. Peers exchange it until each has learned what the other knows about it.

    The handshake builds only the first group of fields. The node fills in the others as it sends the message.
    """

    # Which two processes are talking.
    sender: ReplicaInfo
    receiver: Annotated[ReplicaInfo | None, or_empty(array_of(ReplicaInfo))]
    """The sender's *report*: what it knows about the receiver, or None if it has not heard from it.

    The receiver uses it to detect that it runs on a cloned data directory
    (``replica/membership/swim/address_book.py``).
    """
    has_receiver_report: bool
    """Acknowledges the opposite report, the receiver's on the sender, so the receiver need not respond."""
    receiver_start: StartNumber
    """The process that the previous two fields refer to, or ``NO_START`` if it is unknown.

    A receiver that has restarted since then ignores those fields.
    """

    # Whether they belong to one cluster.
    cluster: Annotated[bytes, Meta(min_length=ID_BYTES, max_length=ID_BYTES)]
    digest_seed: U64 = 0
    """The seed of the sender's key hashes and digests. Merkle trees are comparable only with equal seeds."""
    proposes_merge: bool = False
    """The sender regards the receiver as part of its cluster, so they should merge if their IDs differ."""
    has_data: bool = False
    """The sender, or its cluster, holds data."""
    discovery: DiscoveryState = DiscoveryState.UNKNOWN
    is_unconditional: bool = False
    """``proposes_merge`` applies even if the receiver has since joined another cluster.

    The sender sets this if the receiver is a known member, if an operator requested the join, or if the two
    are young clusters behind one seed.
    """

    # The sender's name, release and limits.
    name: _Name = ""
    features: U16 = 0
    """The sender's feature level (``config.FEATURES``)."""
    repair_bytes_per_s: U64 = 0
    """The sender's bandwidth limit for anti-entropy, or 0 for none."""

    # How much of the cluster's data the sender has.
    entry_count: U64 = 0
    """The sender's row count, or 0 while it is incomplete."""
    incomplete_version: U64 = 0
    """The version of the sender's membership record if the sender is incomplete, otherwise 0.

    A ``Hello`` can overtake membership gossip. With this version, the receiver knows not to trust an older
    record that still shows the sender as complete.
    """

    requires_accounts: bool = False
    """The sender's cluster replicates its accounts, so none of its nodes may serve anonymous clients."""
    is_established: bool = False
    """By the sender's own clock, its cluster is no longer young (``replica/membership/merge_rule.py``)."""
    seeks_stopped_member: bool = False
    """The sender is looking for a stopped member at this address, so an unrelated node reports nothing."""
    aliases: Annotated[tuple[AddressAlias, ...], Meta(max_length=ALIASES_MAX)] = ()
    """For a receiver that cannot dial some of its seeds itself (``replica/membership/seed_list.py``)."""
    standalone: Standalone = Standalone.NO


# -- failure detection (SWIM: Das, Gupta, Motivala 2002; nack: Dadgar, Phillips, Currey 2017) -------------


MEMBER_ITEMS_MAX = 1_024
"""The limit on each list in a membership message.

It is lower than that of other lists, because the receiver may send a message to every node that is listed.
"""
_Item = TypeVar("_Item")
PerMember = Annotated[tuple[_Item, ...], Meta(max_length=MEMBER_ITEMS_MAX)]


class MemberTime(Positional):
    replica: ReplicaId
    wall_ms: WallMs


class ZoneSummary(Positional):
    """What the sender knows of the live members of a zone (``replica/membership/border/summaries.py``).

    Apart from the ``unknown``, all of them have run within the last ``age_ms``. Their clocks show
    ``wall_ms``, unless they are among the ``outliers``.
    """

    zone: Zone
    members_hash: U32
    age_ms: U32
    wall_ms: WallMs
    outliers: PerMember[MemberTime] = ()
    unknown: PerMember[ReplicaId] = ()


class Ping(ProbeHandling, tag=2):
    """A liveness probe of ``target``.

    ``wall_ms``, here and in ``Ack``, lets nodes estimate their clock skew. It is the sender's system time
    without any correction for that skew, and is filled in when the message is sent.
    """

    sequence: U64
    target: ReplicaId
    wall_ms: WallMs


class Ack(ProbeHandling, tag=3):
    """The response to a ``Ping``, or to a ``PingReq`` whose target has responded.

    ``table`` is a hash of the sender's membership table. If the receiver's table has a different hash, the
    receiver starts a comparison with ``MemberSyn``.
    """

    sequence: U64
    table: U64
    wall_ms: WallMs
    zones: PerMember[ZoneSummary] = ()


class PingReq(ProbeHandling, tag=4):
    """Requests an indirect probe of ``target``."""

    sequence: U64
    target: ReplicaId


class Nack(ProbeHandling, tag=5):
    """The negative response to a ``PingReq``: the intermediary is alive, but the target did not respond."""

    sequence: U64


# -- members (SYN, ACK, ACK2: van Renesse et al. 2008) ---------------------------------------------------


_Incarnation = Annotated[int, Meta(ge=0, le=INCARNATION_MAX)]
_Claim = Annotated[MemberClaim, array_of(MemberClaim, Generation, _Incarnation, MemberState)]


class Claim(Positional):
    """A member's SWIM state and incarnation (``claim``), without its metadata.

    ``suspected_by`` is the node that suspects the member, and is 0 unless the state is suspect. An alive
    claim that names the member itself there is the notice of
    ``replica/membership/swim/address_conflicts.py``.
    """

    replica: ReplicaId
    claim: _Claim
    suspected_by: ReplicaId


class MemberRecord(Positional):
    """A member's metadata, with its state as the sender knows it."""

    member: Member
    claim: MemberClaim
    gone_ms: int = 0
    """How long the member has been absent. 0 if it is alive or suspect."""


class _Tag(Positional):
    key: Annotated[str, Meta(max_length=TAG_KEY_CHARS_MAX)]
    value: Annotated[str, Meta(max_length=TAG_VALUE_CHARS_MAX)]


_TagPair = Annotated[tuple[str, str], Adapter(_Tag, structs.astuple)]
_Service = Annotated[
    ServiceAddress,
    array_of(ServiceAddress, Annotated[bytes, Meta(max_length=ADDRESSES_BYTES_MAX)], AddressText),
]
_REDIS_OFFER = array_of(
    RedisOffer,
    U64,  # version
    RedisRole,
    Annotated[int, Meta(ge=0, le=TERM_MAX)],
    bool,  # is_shared
    Annotated[str, Meta(max_length=LISTENER_CHARS_MAX)],
    Annotated[tuple[_Service, ...], Meta(max_length=ADDRESSES_BYTES_MAX)],
    bool,  # is_truncated
)


class _FlatRecord(Positional):
    """A ``MemberRecord`` as it is sent: the fields of ``Member``, mixed with the claim and ``gone_ms``."""

    replica: ReplicaId
    generation: Generation
    version: U64
    name: _Name
    peer: AddressText
    api: AddressText
    software: _Name
    zone: Zone
    features: U16
    tags: Annotated[tuple[_TagPair, ...], Meta(max_length=TAGS_MAX)]
    health_problems: Problems
    load: Annotated[Load, array_of(Load, Metric, Metric, Metric, Metric, Metric)]
    root: U128
    incarnation: _Incarnation
    state: MemberState
    entries: Metric = 0
    staleness_ms: Metric = 0
    gone_ms: Metric = 0
    account_mode: AccountMode = AccountMode.UNKNOWN
    accounts_digest: U64 = 0
    redis: Annotated[RedisOffer | None, or_empty(_REDIS_OFFER)] = None


def _unflatten(flat: _FlatRecord) -> MemberRecord:
    member = Member(*[getattr(flat, name) for name in Member.__match_args__])
    member.check()
    return MemberRecord(member, MemberClaim(flat.generation, flat.incarnation, flat.state), flat.gone_ms)


def _flatten(record: MemberRecord) -> _FlatRecord:
    claim, fields = record.claim, {name: getattr(record.member, name) for name in Member.__match_args__}
    return _FlatRecord(**fields, incarnation=claim.incarnation, state=claim.state, gone_ms=record.gone_ms)


_Record = Annotated[MemberRecord, sent_as(_FlatRecord, _unflatten, _flatten)]


class MemberDigest(Positional):
    """A summary of one member: the version of its metadata, and its state."""

    replica: ReplicaId
    version: U64
    claim: _Claim


BUCKET_BYTES = 4


class MemberSyn(MembershipHandling, tag=10):
    """Digests of the sender's membership table, for the receiver to compare with its own.

    ``is_complete`` means that they list every member that the sender knows. ``buckets`` are hashes of
    parts of the table, and ask for the digests of only those parts that differ.
    """

    digests: PerMember[MemberDigest]
    is_complete: bool
    buckets: Annotated[bytes, packed(BUCKET_BYTES)] = b""


class MemberAck(MembershipHandling, tag=11):
    """The response to ``MemberSyn``: the responder's newer state, and the records that it requests.

    ``digests`` summarize part of the responder's table, and are empty if the SYN was complete. ``has_more``
    means that the response was truncated.
    """

    digests: PerMember[MemberDigest]
    records: PerMember[_Record]
    claims: PerMember[Claim]
    requested: PerMember[ReplicaId]
    has_more: bool


class MemberAck2(MembershipHandling, tag=12):
    """The response to ``MemberAck``: the requested records, and any state newer than its digests."""

    records: PerMember[_Record]
    claims: PerMember[Claim]


class MemberNews(MembershipHandling, tag=13):
    """Membership updates, sent alone or piggybacked on another message."""

    records: PerMember[_Record]
    claims: PerMember[Claim]
