"""Extracts the data that a frame reveals: entries, digests, node clocks, Merkle roots and dots.

The simulated cluster passes the result to the checkers for every frame sent, so that they need not know each
message type.
"""

from dataclasses import dataclass, replace

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock
from kvgossip.model.ids import Address, Key
from kvgossip.wire import messages
from kvgossip.wire.codec import decode
from tests.simulation.world.history import is_non_register
from tests.simulation.world.oracle.clock_difference import newly_covered_dots
from tests.simulation.world.oracle.disk_oracle import DiskOracle
from tests.simulation.world.registers import Register


@dataclass(frozen=True, slots=True)
class FrameContents:
    """The sender's data in one frame. All of it must be durable before the frame is sent."""

    name: str
    entries: tuple[tuple[Key, Register], ...] = ()
    """The inline registers. Counters, sets, maps and internal rows are left out."""
    digests: tuple[tuple[Key, int], ...] = ()
    """The key and hash of each large entry that the frame offers, or carries a chunk of."""
    clocks: tuple[NodeClock, ...] = ()
    roots: tuple[int, ...] = ()
    dots: tuple[Dot, ...] = ()
    """Dots that the sender claims to have applied."""
    referenced_dots: tuple[Dot, ...] = ()
    """Dots that the sender only claims to exist."""
    gossip: messages.RumorPush | messages.RumorAnswer | None = None
    """The message itself, if the frame is a push or its acknowledgment."""
    relay_to: tuple[str, ...] = ()
    """The zones to which the receiver is asked to forward the entries."""
    batch_ids: tuple[int, ...] = ()
    """The batches that the sender claims to have, other than by an acknowledgment."""
    forwarded_to: Address | None = None
    """The node for which the frame is meant, if it goes there through the receiver."""


def read_frame(oracle: DiskOracle, data: bytes) -> FrameContents:
    """Decode a frame as a peer would. ``oracle`` only decodes the entries."""
    message = decode(data)
    if isinstance(message, messages.Via):
        # Only at its origin does a forwarded frame say anything about the sender's own data.
        contents = read_frame(oracle, message.frame) if len(message.path) == 1 else FrameContents("Via")
        return replace(contents, forwarded_to=Address(message.target))
    name = type(message).__name__
    match message:
        case (
            messages.RumorPush()
            | messages.Compared()
            | messages.Fetched()
            | messages.Give()
            | messages.RowTold()
        ):
            entries = tuple(
                (item.key, oracle.decode(item.key, item.data))
                for item in message.entries
                if not is_non_register(item.key)
            )
            digests = tuple((offer.key, offer.digest) for offer in message.offers)
            dots = tuple(dot for offer in message.offers for dot in offer.dots)
            push = message if isinstance(message, messages.RumorPush) else None
            relay_to = () if push is None else push.relay_to
            return FrameContents(name, entries, digests, dots=dots, gossip=push, relay_to=relay_to)
        case messages.RumorAnswer():
            return FrameContents(name, gossip=message)
        # These dots describe a batch, and not the sender's node clock, which may have had no room for them.
        case messages.RumorIds():
            announced = [decode_clock(rumor.dots) for rumor in message.rumors if rumor.dots]
            dots = tuple(dot for clock in announced for dot in newly_covered_dots(NodeClock(), clock))
            return FrameContents(
                name, referenced_dots=dots, batch_ids=tuple(rumor.id for rumor in message.rumors)
            )
        case messages.RumorFeedback():
            return FrameContents(name, batch_ids=message.had)
        # Part of a large entry. Empty data means that the sender no longer has the entry with this digest.
        case messages.Chunk():
            return FrameContents(name, digests=((message.key, message.digest),) if message.data else ())
        case messages.ClockShare() | messages.ClockShared():
            clocks = (decode_clock(message.clock),) if message.clock else ()
            return FrameContents(name, clocks=clocks, roots=(message.root,))
        case messages.ExchangeOpen() | messages.ExchangeOpened() | messages.RootAnswer():
            return FrameContents(name, roots=(message.root,))
        # A delegate repeats the clocks of its group, each of which was checked when its member sent it.
        case messages.ClockTold(group_hash=0):
            return FrameContents(name, clocks=(decode_clock(message.clock),) if message.clock else ())
        # The handshake names the latest dot that the sender knows for each end of the connection.
        case messages.Hello():
            return FrameContents(name, dots=_dots(message.sender), referenced_dots=_dots(message.receiver))
        case _:
            return FrameContents(name)


def _dots(known: messages.ReplicaInfo | None) -> tuple[Dot, ...]:
    """Return the dot that a handshake names, if any. A counter of 0 means that no write is known."""
    return (Dot(known.replica, known.counter),) if known is not None and known.counter else ()
