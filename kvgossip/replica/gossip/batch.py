"""A batch, with what one node knows about its rumor."""

from dataclasses import dataclass, field

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, decode_entry, encode_clock
from kvgossip.model.ids import Address
from kvgossip.replica.gossip.pushes import bytes_of
from kvgossip.wire.messages import ANNOUNCED_DOTS_BYTES_MAX, InlineEntry, RumorId, SupersededWrites

ORIGIN_SHIFT = 32
"""The bits of an ID above these nearly always identify its origin."""


@dataclass(slots=True)
class RumorBatch:
    """Its entries travel unchanged, even those that lose a conflict, so every node learns their dots."""

    id: int
    """The position after its last entry. Each origin starts its positions at a random number."""
    entries: tuple[InlineEntry, ...]
    superseded: tuple[SupersededWrites, ...]
    since_ms: int
    wait_ms: int = 0
    """How long the first round may take, if that is longer than ``rumor_interval_ms``."""
    is_own: bool = False
    is_delayed: bool = False
    """True if peers may have its writes already. It is then offered, and announced with its dots."""
    known_by: set[Address] = field(default_factory=set)
    useless_count: int = 0
    round_count: int = 0
    """The number of its later rounds since a peer last recovered."""
    next_round_ms: int = 0
    size: int = field(init=False)
    _dots: bytes | None = None

    def __post_init__(self) -> None:
        self.size = bytes_of(self.entries)

    def describe(self, *, is_offer: bool) -> RumorId:
        if self.is_delayed and self._dots is None:
            self._dots = self._encode_dots()
        return RumorId(self.id, self.size, is_offer, self._dots or b"")

    def _encode_dots(self) -> bytes:
        """Return all dots of the batch as a node clock, or nothing if they are too scattered."""
        dropped: list[object] = []
        dots = [dot for entry in self.entries for dot in decode_entry(entry.key, entry.data).dots()]
        clock = NodeClock().with_dots(dots, lambda *ranges: dropped.append(ranges))
        for superseded in self.superseded:
            clock = clock.join(decode_clock(superseded.clock), lambda *ranges: dropped.append(ranges))
        encoded = encode_clock(clock)
        return b"" if dropped or len(encoded) > ANNOUNCED_DOTS_BYTES_MAX else encoded
