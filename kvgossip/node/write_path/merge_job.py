"""Merge jobs, which track the entries of one peer message until they are durable and acknowledged.

A message carries *items*. Each is either an inline entry or an *offer*: the key and digest of a large entry,
which the receiver fetches in chunks. ``node/replication/merger.py`` merges the items and records the outcome
in a job. The job's *origin* says what kind of message it was. ``sequence`` identifies that message, and
``session`` its anti-entropy exchange.

A *stale row* is a value that was deleted, and whose tombstone was garbage-collected, while its holder was
away. The stale-row check (``model/gc/resurrection.py``) keeps such values from coming back.
"""

from dataclasses import dataclass, field

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import NO_HORIZON
from kvgossip.model.gc.resurrection import ROW_VALID
from kvgossip.model.ids import Address, Key
from kvgossip.wire.messages import DeliveryConfirmation, RumorPush


@dataclass(frozen=True, slots=True)
class RumorOrigin:
    """The entries came in a gossip push, whose sender is waiting for an acknowledgment."""

    sequence: int
    confirmation: DeliveryConfirmation | None = None
    """Which of the sender's earlier writes its recipients have all acknowledged."""
    relay_to: tuple[str, ...] = ()
    """The zones to which the sender asks this node to forward the entries."""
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
    """The entries were fetched in an anti-entropy exchange that this node initiated.

    ``horizon_id`` identifies the local GC horizon at that time. ``is_behind`` is True if the sender has
    missed that horizon, so that its entries must be checked for deleted data (``model/gc/resurrection.py``).
    """

    session: int
    sequence: int
    horizon_id: int = NO_HORIZON
    is_behind: bool = False


@dataclass(frozen=True, slots=True)
class GiveOrigin:
    """The entries were pushed in a ``Give`` message, in an exchange that the sender initiated.

    ``newer_keys`` are the keys of those pushed entries that, according to the sender, have a later timestamp
    than this node's row with the same key hash. ``horizon_id`` and ``is_behind`` are as in ``FetchOrigin``.
    """

    session: int
    sequence: int
    newer_keys: tuple[Key, ...] = ()
    horizon_id: int = NO_HORIZON
    is_behind: bool = False


Origin = RumorOrigin | FetchOrigin | GiveOrigin


@dataclass(slots=True)
class MergeJob:
    """The merge state of one message. ``origin`` determines the response after the commit."""

    sender: Address
    origin: Origin
    was_new: bytearray
    """One byte per item, in message order: 1 if the item changed the local state."""
    stale_results: dict[int, int] = field(default_factory=dict)
    """The result of the stale-row check, by index, for the items that did not pass it."""
    rejected_count: int = 0
    is_disk_full: bool = False
    """True if a value was rejected because the disk is full."""
    outdated_at_sender: list[Key] = field(default_factory=list)
    """Keys whose merged entry differs from what the sender holds."""
    updates: list[tuple[Key, int]] = field(default_factory=list)
    """The key and digest of each entry that the merge changed."""
    superseded: dict[int, NodeClock] = field(default_factory=dict)
    """The dots that the sender reports each item to have superseded, by index."""
    fetching: dict[tuple[Key, int], int] = field(default_factory=dict)
    """Large entries that were offered and are being fetched: (key, digest) to the item's index."""

    @property
    def update_count(self) -> int:
        return sum(self.was_new)

    @property
    def stale_flags(self) -> bytes:
        """The result of the stale-row check as one byte per item, or empty if all items passed."""
        if not self.stale_results:
            return b""
        return bytes(self.stale_results.get(index, ROW_VALID) for index in range(len(self.was_new)))
