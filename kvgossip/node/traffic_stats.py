"""Counts the messages and payload bytes that a node has sent and received, by message kind.

Cross-zone bytes are also counted separately, because traffic between sites is expensive. What arrives is
also counted by the mechanism that delivered it.
"""

from collections import Counter
from dataclasses import dataclass

from kvgossip.node.interface.status import Received
from kvgossip.node.write_path.pending_batch import MergeJob, RumorOrigin
from kvgossip.protocol.gossip.replication_log import LOG_SEQUENCE_BASE
from kvgossip.wire import messages

KINDS: dict[type, str] = {
    messages.Hello: "hello",
    messages.Ping: "probe",
    messages.Ack: "probe",
    messages.PingReq: "probe",
    messages.Nack: "probe",
    messages.MemberSyn: "member",
    messages.MemberAck: "member",
    messages.MemberAck2: "member",
    messages.MemberNews: "member",
    messages.RumorPush: "rumor",
    messages.RumorAnswer: "rumor",
    messages.RumorPull: "rumor",
    messages.RouteAsk: "rumor",
    messages.RouteAnswer: "rumor",
    messages.ChunkAsk: "transfer",
    messages.Chunk: "transfer",
    messages.RootAsk: "check",
    messages.RootAnswer: "check",
    messages.WriteAsk: "check",
    messages.RangeAsk: "check",
    messages.WriteTold: "check",
    messages.HandoverAsk: "check",
    messages.HandoverTold: "check",
    messages.WriterAsk: "check",
    messages.WriterAnswer: "check",
    messages.ClockAsk: "frontier",
    messages.ClockTold: "frontier",
    messages.FrontierDraft: "frontier",
    messages.FrontierCovered: "frontier",
    messages.FrontierShare: "frontier",
    messages.AggregatePush: "aggregate",
    messages.AggregateAnswer: "aggregate",
    messages.ChannelPush: "pubsub",
    messages.ChannelProbe: "pubsub",
    messages.ChannelAck: "pubsub",
}
"""The metric label of each message type. All other messages count as ``exchange`` (anti-entropy).

``transfer`` is the chunked transfer of large entries, ``check`` is a query about which writes a peer has, and
``frontier`` is the agreement on the GC horizon.
"""
LOG, RUMORS, ANTI_ENTROPY = ("log", "rumors", "anti-entropy")
"""The log includes its replays, and rumors include the pushes between zones."""
_SEQUENCED = (messages.RumorPush, messages.RumorAnswer)


@dataclass(slots=True)
class _Totals:
    message_count: int = 0
    byte_count: int = 0


class TrafficStats:
    """Counters named ``KIND_bytes_sent``, ``KIND_messages_received`` and so on."""

    def __init__(self) -> None:
        kinds = (*dict.fromkeys(KINDS.values()), "exchange")
        self._sent = {kind: _Totals() for kind in kinds}
        self._received = {kind: _Totals() for kind in kinds}
        self._cross_zone_bytes_sent = 0
        self._cross_zone_bytes_received = 0
        self._log_bytes_received = 0
        """The part of the kind ``rumor`` that belongs to the replication log."""
        self._new_counts: Counter[str] = Counter()
        self._superseded_counts: Counter[str] = Counter()
        self._duplicate_counts: Counter[str] = Counter()
        self._fetched_bytes: Counter[str] = Counter()

    def count_sent(self, message: messages.Message, size: int, *, is_cross_zone: bool) -> None:
        _count(self._sent, message, size)
        if is_cross_zone:
            self._cross_zone_bytes_sent += size

    def count_received(self, message: messages.Message, size: int, *, is_cross_zone: bool) -> None:
        _count(self._received, message, size)
        if is_cross_zone:
            self._cross_zone_bytes_received += size
        if isinstance(message, _SEQUENCED) and (
            message.sequence >= LOG_SEQUENCE_BASE or getattr(message, "confirmation", None) is not None
        ):
            self._log_bytes_received += size

    def count_merged(self, job: MergeJob) -> None:
        mechanism = ANTI_ENTROPY
        if isinstance(job.origin, RumorOrigin):
            mechanism = LOG if job.origin.sequence >= LOG_SEQUENCE_BASE else RUMORS
        new_count = job.update_count
        self._new_counts[mechanism] += new_count
        self._superseded_counts[mechanism] += job.lost_count
        self._duplicate_counts[mechanism] += (
            len(job.was_new) - new_count - job.lost_count - job.rejected_count
        )
        self._fetched_bytes[mechanism] += job.fetched_bytes

    def received(self) -> dict[str, Received]:
        message_bytes = {
            LOG: self._log_bytes_received,
            RUMORS: self._received["rumor"].byte_count - self._log_bytes_received,
            ANTI_ENTROPY: self._received["exchange"].byte_count,
        }
        return {
            name: Received(
                entries=self._new_counts[name],
                superseded=self._superseded_counts[name],
                duplicates=self._duplicate_counts[name],
                bytes=size + self._fetched_bytes[name],
            )
            for name, size in message_bytes.items()
        }

    def counters(self) -> dict[str, int]:
        counters = {
            "cross_zone_bytes_sent": self._cross_zone_bytes_sent,
            "cross_zone_bytes_received": self._cross_zone_bytes_received,
        }
        for direction, table in (("sent", self._sent), ("received", self._received)):
            for kind, totals in table.items():
                counters[f"{kind}_messages_{direction}"] = totals.message_count
                counters[f"{kind}_bytes_{direction}"] = totals.byte_count
        return counters


def _count(table: dict[str, _Totals], message: messages.Message, size: int) -> None:
    totals = table[KINDS.get(type(message), "exchange")]
    totals.message_count += 1
    totals.byte_count += size
