"""The seam between a replica and its world: the time goes in with every input, and effects come out."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, IntEnum
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, Key
from kvgossip.model.member import Member, MemberClaim
from kvgossip.node.interface.results import Result, Ticket
from kvgossip.store.interface import Batch


class Now(NamedTuple):
    """The time on two clocks: one that never goes back, and the wall clock."""

    monotonic_ms: int
    wall_ms: int
    suspended_ms: int = 0
    """How long the machine has been suspended since it was booted. The monotonic clock stood still then."""

    @property
    def steady_ms(self) -> int:
        """On a clock that nobody sets and that never stands still."""
        return self.monotonic_ms + self.suspended_ms


@dataclass(frozen=True, slots=True)
class Commit:
    """Perform ``store.write(batch)``; then call ``handle_committed`` or ``handle_commit_failed``.

    There is never a second one before that answer.
    """

    batch: Batch


@dataclass(frozen=True, slots=True)
class Done:
    """The answer to a ticket. It may be shown to the client."""

    ticket: Ticket
    result: Result


class Lane(IntEnum):
    """The priority of a frame. A frame may overtake those in the lanes listed after its own."""

    CONTROL = 0
    """Small frames: probes, requests and acknowledgments."""
    WRITES = 1
    """New writes, which clients of the peer are waiting to see."""
    BULK = 2
    """Anti-entropy, the backlog of a returning peer, and the chunks of large entries."""


@dataclass(frozen=True, slots=True)
class Send:
    """Carry ``data`` to the node at ``to``, at most once, and in order within its lane."""

    to: Address
    data: bytes
    lane: Lane

    @property
    def is_bulk(self) -> bool:
        """True if the frame may carry entries, so that control frames overtake it."""
        return self.lane is not Lane.CONTROL


@dataclass(frozen=True, slots=True)
class Visible:
    """A commit has ended, and a read of each key now shows these dots; for traces."""

    dots: Mapping[Key, tuple[Dot, ...]]


@dataclass(frozen=True, slots=True)
class Replicated:
    """Entries from peers have become readable. ``lags_ms``: how long ago each was written, by its stamp."""

    lags_ms: tuple[int, ...]


class ArrivalPath(Enum):
    """How an entry came to a node."""

    CLIENT = "client"
    RUMOR = "rumor"
    EXCHANGE = "exchange"


@dataclass(frozen=True, slots=True)
class Arrived:
    """These keys were news, and are readable now. ``sender`` is the node that brought them; empty for a
    client."""

    keys: tuple[Key, ...]
    path: ArrivalPath
    sender: Address


@dataclass(frozen=True, slots=True)
class Event:
    """A change of state that a person may want to read in a log: one line a change, never one a round.

    ``name`` is a stable identifier such as ``member-alive``; ``fields`` are plain values.
    """

    name: str
    fields: dict[str, str | int]


@dataclass(frozen=True, slots=True)
class MemberEvent(Event):
    """A change among the other members; ``name`` is ``member-`` and the kind of a ``MemberChange``.

    ``member`` and ``standing`` are as they were at that moment; later ones may exist.
    """

    member: Member
    standing: MemberClaim


@dataclass(frozen=True, slots=True)
class Notify:
    event: Event | Visible | Replicated | Arrived


Effect = Commit | Done | Send | Notify
