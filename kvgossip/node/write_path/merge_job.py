"""A merge job: the entries of one message from a peer, and what waits until they are durable."""

from dataclasses import dataclass, field

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import NO_FRONTIER
from kvgossip.model.gc.resurrection import ALIVE
from kvgossip.model.ids import Address, Key
from kvgossip.wire.messages import LogNote, RumorPush


@dataclass(frozen=True, slots=True)
class RumorOrigin:
    """Entries came by a rumor push; its sender waits for the feedback."""

    sequence: int
    note: LogNote | None = None
    relay_to: tuple[str, ...] = ()
    relayed_keys: tuple[Key, ...] = ()
    """The keys of the push in the order of its items, if they are to be forwarded to ``relay_to``."""

    @classmethod
    def of(cls, push: RumorPush) -> "RumorOrigin":
        if not push.relay_to:
            return cls(push.sequence, push.note)
        keys = [entry.key for entry in push.entries] + [offer.key for offer in push.offers]
        return cls(push.sequence, push.note, push.relay_to, tuple(keys))


@dataclass(frozen=True, slots=True)
class FetchOrigin:
    """Entries came as an answer in our own exchange.

    ``frontier`` names the one that was in effect here then. ``is_behind``: the sender has missed it, so what
    it brings is judged (``model/gc/resurrection.py``).
    """

    session: int
    sequence: int
    frontier: int = NO_FRONTIER
    is_behind: bool = False


@dataclass(frozen=True, slots=True)
class GiveOrigin:
    """Entries were given to us in an exchange of the sender.

    ``later``: keys whose stamp, as the sender said, is later than that of our row at the same hash.
    ``frontier`` and ``is_behind``: as above.
    """

    session: int
    sequence: int
    later: tuple[Key, ...] = ()
    frontier: int = NO_FRONTIER
    is_behind: bool = False


Origin = RumorOrigin | FetchOrigin | GiveOrigin


@dataclass(slots=True)
class MergeJob:
    """The entries of one message on their way to the disk. ``origin`` says what follows then."""

    sender: Address
    origin: Origin
    was_news: bytearray
    """One byte an item, in the order of the message: 1 if it changed anything."""
    verdicts: dict[int, int] = field(default_factory=dict)
    """By index, what is not ``ALIVE`` of an entry that was judged."""
    refused_count: int = 0
    lacks_room: bool = False
    """True if a value was refused because the disk is full."""
    lagging: list[Key] = field(default_factory=list)
    """Keys whose merged entry differs from what the sender holds."""
    news: list[tuple[Key, int]] = field(default_factory=list)
    """(key, digest) of each merge that was news."""
    overtaken: dict[int, NodeClock] = field(default_factory=dict)
    """By index, the writes that an entry has overtaken, as its sender says."""
    fetching: dict[tuple[Key, int], int] = field(default_factory=dict)
    """Large entries that were offered and are being fetched: (key, digest) to the item's index."""

    @property
    def news_count(self) -> int:
        return sum(self.was_news)

    @property
    def dead(self) -> bytes:
        """One verdict for each item; empty if all are alive."""
        if not self.verdicts:
            return b""
        return bytes(self.verdicts.get(index, ALIVE) for index in range(len(self.was_news)))
