"""A merge job: the entries of one message from a peer, and what waits until they are durable."""

from dataclasses import dataclass, field

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import NO_HORIZON
from kvgossip.model.gc.resurrection import ROW_VALID
from kvgossip.model.ids import Address, Key
from kvgossip.wire.messages import DeliveryConfirmation, RumorPush


@dataclass(frozen=True, slots=True)
class RumorOrigin:
    """Entries came by a rumor push; its sender waits for the feedback."""

    sequence: int
    confirmation: DeliveryConfirmation | None = None
    relay_to: tuple[str, ...] = ()
    relayed_keys: tuple[Key, ...] = ()
    """The keys of the push in the order of its items, if they are to be forwarded to ``relay_to``."""

    @classmethod
    def of(cls, push: RumorPush) -> "RumorOrigin":
        if not push.relay_to:
            return cls(push.sequence, push.confirmation)
        keys = [entry.key for entry in push.entries] + [offer.key for offer in push.offers]
        return cls(push.sequence, push.confirmation, push.relay_to, tuple(keys))


@dataclass(frozen=True, slots=True)
class FetchOrigin:
    """Entries came as an answer in our own exchange.

    ``frontier`` names the one that was in effect here then. ``is_behind``: the sender has missed it, so what
    it brings is judged (``model/gc/resurrection.py``).
    """

    session: int
    sequence: int
    horizon_id: int = NO_HORIZON
    is_behind: bool = False


@dataclass(frozen=True, slots=True)
class GiveOrigin:
    """Entries were given to us in an exchange of the sender.

    ``later``: keys whose stamp, as the sender said, is later than that of our row at the same hash.
    ``frontier`` and ``is_behind``: as above.
    """

    session: int
    sequence: int
    newer_keys: tuple[Key, ...] = ()
    horizon_id: int = NO_HORIZON
    is_behind: bool = False


Origin = RumorOrigin | FetchOrigin | GiveOrigin


@dataclass(slots=True)
class MergeJob:
    """The entries of one message on their way to the disk. ``origin`` says what follows then."""

    sender: Address
    origin: Origin
    was_new: bytearray
    """One byte an item, in the order of the message: 1 if it changed anything."""
    stale_results: dict[int, int] = field(default_factory=dict)
    """By index, what is not ``ALIVE`` of an entry that was judged."""
    rejected_count: int = 0
    is_disk_full: bool = False
    """True if a value was refused because the disk is full."""
    outdated_at_sender: list[Key] = field(default_factory=list)
    """Keys whose merged entry differs from what the sender holds."""
    updates: list[tuple[Key, int]] = field(default_factory=list)
    """(key, digest) of each merge that was news."""
    superseded: dict[int, NodeClock] = field(default_factory=dict)
    """By index, the writes that an entry has overtaken, as its sender says."""
    fetching: dict[tuple[Key, int], int] = field(default_factory=dict)
    """Large entries that were offered and are being fetched: (key, digest) to the item's index."""

    @property
    def update_count(self) -> int:
        return sum(self.was_new)

    @property
    def stale_flags(self) -> bytes:
        """One verdict for each item; empty if all are alive."""
        if not self.stale_results:
            return b""
        return bytes(self.stale_results.get(index, ROW_VALID) for index in range(len(self.was_new)))
