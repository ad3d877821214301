"""The messages that replicas exchange, as immutable values. A response is a separate one-way message.

Entries are sent as opaque canonical bytes, or as an ``Offer`` if they exceed ``inline_bytes_max``. Lists of
fixed-width items, such as fingerprints, are packed into one bytes field, so that a frame does not decode into
many small objects.

A message is sent as an array of its type number (``tag``) and its fields, in the order of their declaration.
For example, a ``Nack`` for probe 7 is ``[5, 7]``. Type numbers are never reused. A new field goes last and
has the empty value of its type as its default. Such fields are not sent while they are empty and last, and
messages from earlier releases, which lack them, still decode.

The class names of messages appear in simulator traces. ``*Ask`` is a request, and ``*Answer`` or ``*Told`` is
its response.

A response echoes the ``sequence`` or ``number`` of its request. A ``clock`` is an encoded node clock, and a
``root`` is a Merkle root. A *frame* is the unit that the transport sends.
"""

from typing import Any, get_args

from kvgossip.wire.handling import Lane
from kvgossip.wire.messages.coordination import *
from kvgossip.wire.messages.membership import *
from kvgossip.wire.messages.replication import *

MemberMessage = Ping | Ack | PingReq | Nack | MemberSyn | MemberAck | MemberAck2 | MemberNews
ChannelMessage = ChannelPush | ChannelProbe | ChannelAck
GcMessage = ClockAsk | ClockTold | HorizonDraft | HorizonCovered | HorizonShare
ExchangeRequest = DeltaOpen | Compare | Fetch | Give | ClockShare
ExchangeResponse = DeltaOpened | Compared | Fetched | Given | ClockShared
ExchangeMessage = ExchangeOpen | ExchangeOpened | ExchangeRequest | ExchangeResponse | ExchangeOver
Message = (
    Hello
    | MemberMessage
    | RumorPush
    | RumorAnswer
    | RumorPull
    | RumorIds
    | RumorFeedback
    | RumorConfirmation
    | EarlyAck
    | ChunkAsk
    | Chunk
    | ExchangeMessage
    | RootAsk
    | RootAnswer
    | WriteAsk
    | RangeAsk
    | WriteTold
    | RowAsk
    | RowTold
    | HandoverAsk
    | HandoverTold
    | GatewayAsk
    | GatewayAnswer
    | Via
    | RouteAsk
    | RouteAnswer
    | WriterAsk
    | WriterAnswer
    | GcMessage
    | AggregatePush
    | AggregateAnswer
    | ChannelMessage
    | SnapshotAsk
    | SnapshotBlock
    | SnapshotCancel
    | SentinelReferral
    | LedgerAsk
    | LedgerTold
)
MESSAGE_TYPES: dict[int, Any] = {cls.__struct_config__.tag: cls for cls in get_args(Message)}
CONTROL_ROW_BYTES_MAX = 16 << 10
"""A larger polled row waits behind queued writes, so that it does not delay probes on a slow link."""


def lane_of(message: Message) -> Lane:
    """Return the lane of the message's type or of a forwarded frame, or the next one for a large row."""
    if type(message) is RowTold and any(len(entry.data) > CONTROL_ROW_BYTES_MAX for entry in message.entries):
        return Lane.WRITES
    return message.frame_lane if type(message) is Via else message.lane
