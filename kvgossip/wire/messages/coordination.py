"""The messages of quorums, tombstone GC, zones, aggregates, pub/sub, snapshots and accounts."""

from enum import IntEnum
from typing import Annotated

from msgspec import Meta

from kvgossip.errors import EncodingError
from kvgossip.model.aggregate import METRICS, Mass
from kvgossip.model.pubsub import TOPIC_BYTES_MAX, ProcessId, Topic, TopicKind, WriteRange
from kvgossip.model.redis_offer import (
    SERVICE_BYTES_MAX,
)
from kvgossip.wire.adapters import Adapter, Positional, array_of, or_empty
from kvgossip.wire.fields import (
    U32,
    U64,
    U128,
    AddressText,
    Dot,
    Generation,
    Items,
    Key,
    Metric,
    Problem,
    Problems,
    ReplicaId,
    StartNumber,
    WallMs,
    Zone,
)
from kvgossip.wire.handling import (
    AggregateHandling,
    AntiEntropyHandling,
    ForwardingHandling,
    GcAgreementHandling,
    GossipHandling,
    Lane,
    Locking,
    MembershipHandling,
    PubSubHandling,
    QueryHandling,
)
from kvgossip.wire.messages.membership import PerMember
from kvgossip.wire.messages.replication import InlineEntry, Offer

# -- convergence check -----------------------------------------------------------------------------------


STALLED_PEERS_MAX = 16


class RootAsk(QueryHandling, tag=60):
    """Requests the Merkle root, to check whether all members have converged."""

    sequence: U64


class RootAnswer(QueryHandling, tag=61):
    """The response to ``RootAsk``: the Merkle root, the row count and the hash of the node clock."""

    sequence: U64
    root: U128
    row_count: U64
    clock_hash: U128
    stalled_peers: Annotated[tuple[ReplicaId, ...], Meta(max_length=STALLED_PEERS_MAX)] = ()
    """The peers from which the sender's replication is stalled, at most ``STALLED_PEERS_MAX`` of them."""
    problems: Problems = ()
    """The sender's health problems that it does not gossip, such as ``catching-up``."""


# -- write acknowledgments -------------------------------------------------------------------------------


WRITE_WAIT_MS_MAX = 60_000
"""How long a node may be asked to wait for a write that it lacks."""
_WaitMs = Annotated[int, Meta(ge=0, le=WRITE_WAIT_MS_MAX)]


class WriteAsk(QueryHandling, tag=80):
    """Requests an acknowledgment once the write ``dot`` is durable on the receiver.

    The receiver responds negatively after ``wait_ms``. ``number`` identifies the request.
    """

    number: U64
    dot: Dot
    wait_ms: _WaitMs


class RangeAsk(QueryHandling, tag=86):
    """``WriteAsk`` for all writes of one writer, from the counter ``first`` up to ``dot``.

    With ``wants_parts``, the receiver also responds whenever it has stored more of them, but not all.
    """

    number: U64
    dot: Dot
    wait_ms: _WaitMs
    first: U64
    wants_parts: bool = False


class WriteTold(QueryHandling, tag=81):
    """The response to ``WriteAsk`` and ``RangeAsk``.

    ``part`` is empty, or a node clock with those writes of a range that the sender has.
    """

    number: U64
    has_write: bool
    part: bytes = b""
    contested: bytes = b""
    """Empty, or a node clock with those of the confirmed writes that were contested at the sender."""
    writer: U64 = 0
    """As in ``RumorAnswer``."""


# -- row polls (``replica/quorums/row_polls.py``) -------------------------------------------------------


POLLED_ROWS_MAX = 8


class RowVersion(Positional):
    key: Key
    digest: U128
    """0 if the sender has no such row."""


class RowAsk(QueryHandling, tag=100):
    """Requests the receiver's committed versions of some rows, unless they equal the sender's."""

    number: U64
    rows: Annotated[tuple[RowVersion, ...], Meta(max_length=POLLED_ROWS_MAX)]


class RowTold(QueryHandling, tag=101):
    """The response to ``RowAsk``, with the latest GC horizon that the responder knows."""

    locking = Locking.WAITS

    number: U64
    gc_horizon_id: U64
    entries: Items[InlineEntry]
    offers: Items[Offer]


# -- writer ID check after a restart ---------------------------------------------------------------------


class WriterAsk(QueryHandling, tag=62):
    """Sent by a restarted node to check whether it can safely reuse its stored writer ID.

    Reuse is unsafe if a copy of the data directory has also written under it
    (``replica/writes/writer_id.py``).
    """

    start_number: StartNumber
    writer: ReplicaId


class WriterAnswer(QueryHandling, tag=63):
    """The response to ``WriterAsk``: the highest counter that the responder has seen from that writer.

    ``members`` is the fingerprint of the set of members that the responder knows.
    """

    start_number: StartNumber
    writer: ReplicaId
    counter: U64
    members: U64


# -- agreement on the GC horizon ------------------------------------------------------------------------


class ClockAsk(GcAgreementHandling, tag=64):
    """Requests a member's committed node clock, unless its hash equals ``clock_hash``.

    This is the first step in agreeing on a GC horizon. The requester proposes the union of all members'
    clocks (``HorizonDraft``), waits until every member has applied those writes (``HorizonCovered``), and
    then announces the new horizon (``HorizonShare``).

    With a ``group``, here and in ``HorizonDraft``, the receiver also asks those members of its zone. It
    combines their responses into a second one of its own, which has the ``group_hash`` of that list, and
    covers all of them but the ``missing`` (``replica/gc/delegate.py``).
    """

    number: U32
    clock_hash: U128
    group: Items[AddressText] = ()


class ClockTold(GcAgreementHandling, tag=65):
    """The response to ``ClockAsk``. ``clock`` is empty if its hash matched the request.

    The responder will issue no further write with a timestamp up to ``until``. ``members`` is the fingerprint
    of the set of members that, in the responder's view, must agree to a horizon.

    ``cleared_ms`` is the wall time up to which the responder has emptied expired sets and maps. It covers
    those whose TTL no node can still extend.
    """

    number: U32
    members: U64
    until: U64
    clock: bytes
    cleared_ms: WallMs = 0
    group_hash: U64 = 0
    missing: Items[AddressText] = ()


class HorizonDraft(GcAgreementHandling, tag=66):
    """Proposes a GC horizon. The receiver responds once its committed node clock covers ``clock``."""

    number: U32
    clock: bytes
    group: Items[AddressText] = ()


class HorizonCovered(GcAgreementHandling, tag=67):
    """The response to ``HorizonDraft``."""

    number: U32
    group_hash: U64 = 0
    missing: Items[AddressText] = ()


class HorizonShare(GcAgreementHandling, tag=68):
    """Announces the sender's current GC horizon, in encoded form."""

    gc_horizon: bytes
    is_for_zone: bool = False
    """The receiver passes it on to the members of its zone."""


# -- leaving ---------------------------------------------------------------------------------------------


class HandoverAsk(QueryHandling, tag=82):
    """Asks whether the receiver is staying, and which writes it has."""

    number: U32 = 0
    """0 if the sender is leaving. The response repeats it (``replica/repair/clock_polls.py``)."""
    lists_absent: bool = False


class HandoverTold(QueryHandling, tag=83):
    """The response to ``HandoverAsk``, with the responder's ``generation``.

    ``clock`` is its committed node clock. It is empty if the responder is also leaving, or if it does not fit
    in a frame.
    """

    generation: Generation
    stays: bool
    clock: bytes
    number: U32 = 0
    is_catching_up: bool = False
    """Never set in response to a node that is leaving."""
    is_vouched: bool = False
    """``clock`` covers every write that the responder has stored."""
    gc_horizon_id: U64 = 0
    absent: PerMember[ReplicaId] = ()
    """If the request has ``lists_absent``, the members that the responder regards as down or departed."""


# -- zones -----------------------------------------------------------------------------------------------

GATEWAY_WAIT_MS_MAX = (1 << 32) - 1
"""The largest value that ``GatewayAsk.waited_ms`` can carry."""


class GatewayAsk(AntiEntropyHandling, tag=84):
    """Asks the sender's own gateway to sync with ``zone``, unless it did so in the last ``waited_ms``."""

    locking = Locking.NONE

    zone: Zone
    waited_ms: U32


class GatewayOutcome(IntEnum):
    PENDING = 0
    """The sync has not finished, so the node that asked should keep waiting."""
    SYNCED = 1
    FAILED = 2
    """The gateway cannot reach the other zone's gateway, so the node that asked should try for itself."""


class GatewayAnswer(AntiEntropyHandling, tag=85):
    """The response to ``GatewayAsk``: the status of the gateway's sync with ``zone``."""

    locking = Locking.NONE

    zone: Zone
    outcome: GatewayOutcome


VIA_PATH_MAX = 8


class Via(ForwardingHandling, tag=103):
    """A frame for a member of another zone, to which its origin has no link.

    ``path`` begins with the origin, and each node that forwards the frame appends itself. Only with
    ``may_transit`` may the frame pass through a zone other than those of its origin and its target.
    """

    path: Annotated[tuple[AddressText, ...], Meta(min_length=1, max_length=VIA_PATH_MAX)]
    target: AddressText
    frame: bytes
    frame_lane: Lane
    may_transit: bool


class RouteAsk(GossipHandling, tag=87):
    """Asks whether the receiver can relay writes to ``zone``. It responds once it has reached that zone."""

    zone: Zone


class RouteAnswer(GossipHandling, tag=88):
    """Confirms a ``RouteAsk``, or reports that the sender could not relay a push to ``zone``."""

    zone: Zone
    is_reachable: bool


# -- aggregates (push-sum: Kempe, Dobra, Gehrke 2003) ----------------------------------------------------


EPOCH_MAX = (1 << 48) - 1
EPOCH_MS_MAX = 60_000
"""The maximum remaining duration of an aggregation epoch."""


def _require_float(number: float) -> float:
    if type(number) is not float:
        raise EncodingError("not a float")
    return number


_Float = Annotated[float, Adapter(int | float, _require_float)]
"""msgspec would accept an integer for a plain ``float``."""
_PER_METRIC = Meta(min_length=len(METRICS), max_length=len(METRICS))
_Sums = Annotated[tuple[_Float, ...], _PER_METRIC]
_Extremes = Annotated[tuple[Metric, ...], _PER_METRIC]
_Mass = Annotated[Mass, array_of(Mass, _Float, _Float, _Sums, _Extremes, _Extremes, check=Mass.check)]


class AggregatePush(AggregateHandling, tag=70):
    """A share of the sender's push-sum mass.

    An epoch is identified by its number and its ``starter`` node. ``sequence`` identifies this share, which
    is retransmitted until it is acknowledged. ``remaining_ms`` is the time until the epoch ends.
    """

    epoch: Annotated[int, Meta(ge=0, le=EPOCH_MAX)]
    starter: ReplicaId
    sequence: U32
    remaining_ms: Annotated[int, Meta(ge=0, le=EPOCH_MS_MAX)]
    mass: _Mass


class AggregateAnswer(AggregateHandling, tag=71):
    """The response to ``AggregatePush``, with the responder's current epoch.

    The share was accepted if it belongs to that epoch.
    """

    epoch: Annotated[int, Meta(ge=0, le=EPOCH_MAX)]
    starter: ReplicaId
    sequence: U32


# -- publish/subscribe (``replica/pubsub/router.py``) ---------------------------------------------------


CHANNEL_ITEMS_MAX = 256
CHANNEL_RELAYS_MAX = 4
"""The most nodes that may relay one pub/sub message."""
_Process = Annotated[ProcessId, array_of(ProcessId, ReplicaId, Generation)]
_Relays = Annotated[tuple[_Process, ...], Meta(max_length=CHANNEL_RELAYS_MAX)]
_Topic = Annotated[Topic, array_of(Topic, TopicKind, Annotated[bytes, Meta(max_length=TOPIC_BYTES_MAX)])]


class StreamId(Positional):
    """Identifies an ordered stream between two node processes. A reopened stream has a higher ``epoch``."""

    origin: _Process
    target: _Process
    epoch: U64


class TopicCount(Positional):
    topic: _Topic
    subscriber_count: U32


class MessagePart(Positional):
    """A published message, or the next piece of a large one."""

    channel: _Topic
    data: bytes
    is_last: bool
    after: Annotated[WriteRange | None, or_empty(array_of(WriteRange, ReplicaId, U64, U64))]


class ChannelPush(PubSubHandling, tag=90):
    """The origin's changed subscriber counts, and messages that its clients have published.

    ``ends_snapshot`` means that the counts of all of the origin's topics have now been sent. If the origin
    has no link to the target, other nodes relay the push. Each appends itself to ``via``, and the
    acknowledgment retraces that path.
    """

    stream: StreamId
    sequence: U64
    counts: Annotated[tuple[TopicCount, ...], Meta(max_length=CHANNEL_ITEMS_MAX)]
    ends_snapshot: bool
    parts: Annotated[tuple[MessagePart, ...], Meta(max_length=CHANNEL_ITEMS_MAX)]
    via: _Relays = ()


class ChannelProbe(PubSubHandling, tag=91):
    """Asks whether all pushes before ``next_sequence`` have arrived. ``via`` is as in ``ChannelPush``.

    ``attempt`` starts at 1 and rises with each retransmission, so that outdated reports of a loss are
    ignored.
    """

    stream: StreamId
    next_sequence: U64
    attempt: U64
    via: _Relays = ()


class ChannelAck(PubSubHandling, tag=92):
    """Confirms all pushes before ``next_sequence``.

    ``failed_attempt`` echoes the ``attempt`` of a loss probe that found a push missing, and is otherwise 0.
    """

    lane = Lane.CONTROL

    stream: StreamId
    next_sequence: U64
    failed_attempt: U64
    via: _Relays = ()


class SentinelReferral(MembershipHandling, tag=95):
    """Reports that a Sentinel client at ``host`` has asked the sender for the master of ``service``.

    ``is_named`` is True if it was sent to the receiver. Only members that gossip a Redis port get this.
    """

    host: AddressText
    service: Annotated[bytes, Meta(max_length=SERVICE_BYTES_MAX)]
    is_named: bool


# -- snapshot transfer (``replica/bootstrap/snapshots/receiver.py``) -----------------------------------------


class SnapshotAsk(AntiEntropyHandling, tag=93):
    """Asks for the blocks of a snapshot before ``allowed_count``, or ends the transfer if that is 0.

    A ``received_count`` of 0 begins the transfer. ``zone`` is that of the sender.
    """

    locking = Locking.NONE

    session: U64
    zone: Zone
    received_count: U32
    allowed_count: U32


class SnapshotBlock(AntiEntropyHandling, tag=94):
    """A part of a snapshot, or a refusal if ``data`` is empty. ``checksum`` covers all blocks so far."""

    lane, locking = Lane.BULK, Locking.NONE

    session: U64
    index: U32
    checksum: U64
    data: bytes


class SnapshotCancel(AntiEntropyHandling, tag=102):
    """Tells a joining node to copy by anti-entropy, because the link is slow or else a request needs it."""

    locking = Locking.NONE

    is_link_slow: bool


# -- replicated accounts (``runtime/accounts/ledger_sync.py``) -----------------------------------------------


LEDGER_IDS_MAX = 16_384
"""The most changes to accounts that one message lists."""
_ChangeIds = Annotated[tuple[U64, ...], Meta(max_length=LEDGER_IDS_MAX)]


class LedgerAsk(QueryHandling, tag=96):
    """Lists the sender's changes to ``account``, or all its revocations if that is empty.

    ``changes`` has the bodies of some that the receiver may lack.
    """

    number: U64
    account: AddressText
    ids: _ChangeIds
    changes: Items[bytes]


class LedgerTold(QueryHandling, tag=97):
    """The response to ``LedgerAsk``. ``changes`` is empty only if the request listed all of them."""

    number: U64
    unstored: _ChangeIds
    """The IDs from the request whose changes are not durable on the sender.

    If the request names no account, also those that the sender does not accept yet.
    """
    changes: Items[bytes]
    members: Items[ReplicaId]
    """The other members that the sender expects to enforce a revocation."""
    disk_problem: Problem
