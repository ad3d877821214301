"""What a frame shows of its sender's data: entries, digests, clocks, roots and dots."""

from dataclasses import dataclass

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock
from kvgossip.model.ids import Key
from kvgossip.sim.world.counter_operations import is_tallied
from kvgossip.sim.world.disk_oracle import Ledger
from kvgossip.sim.world.registers import Register
from kvgossip.wire import messages as m
from kvgossip.wire.codec import decode


@dataclass(frozen=True, slots=True)
class FrameContents:
    """What one frame shows of its sender's data. All of it must have been committed before."""

    name: str
    entries: tuple[tuple[Key, Register], ...] = ()
    digests: tuple[tuple[Key, int], ...] = ()
    clocks: tuple[NodeClock, ...] = ()
    roots: tuple[int, ...] = ()
    dots: tuple[Dot, ...] = ()
    """Dots whose effect the sender says it holds."""
    heard_of: tuple[Dot, ...] = ()
    """Dots that the sender says exist."""
    answer: m.RumorAnswer | None = None
    relay_to: tuple[str, ...] = ()
    """The zones to which the receiver is asked to forward the entries."""


def read_frame(ledger: Ledger, data: bytes) -> FrameContents:
    """Decode a frame as a peer would."""
    message = decode(data)
    name = type(message).__name__
    match message:
        case m.RumorPush() | m.Compared() | m.Fetched() | m.Give():
            entries = tuple(
                (item.key, ledger.decode(item.key, item.data))
                for item in message.entries
                if not is_tallied(item.key)
            )
            digests = tuple((offer.key, offer.digest) for offer in message.offers)
            dots = tuple(dot for offer in message.offers for dot in offer.dots)
            relay_to = message.relay_to if isinstance(message, m.RumorPush) else ()
            return FrameContents(name, entries=entries, digests=digests, dots=dots, relay_to=relay_to)
        case m.RumorAnswer():
            return FrameContents(name, answer=message)
        case m.Chunk():
            return FrameContents(name, digests=((message.key, message.digest),) if message.data else ())
        case m.ClockShare() | m.ClockShared():
            clocks = (decode_clock(message.clock),) if message.clock else ()
            return FrameContents(name, clocks=clocks, roots=(message.root,))
        case m.ExchangeOpen() | m.ExchangeOpened() | m.RootAnswer():
            return FrameContents(name, roots=(message.root,))
        case m.ClockTold():
            return FrameContents(name, clocks=(decode_clock(message.clock),) if message.clock else ())
        case m.Hello():
            return FrameContents(name, dots=_dots(message.me), heard_of=_dots(message.you))
        case _:
            return FrameContents(name)


def _dots(known: m.Known | None) -> tuple[Dot, ...]:
    return (Dot(known.replica, known.counter),) if known is not None and known.counter else ()
