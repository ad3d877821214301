"""The limits, batch accounting and encoding that the senders of pushes share."""

from collections.abc import Callable, Iterable

from kvgossip.config import CHUNK_BYTES, Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import Key
from kvgossip.wire.messages import InlineEntry, Offer, SupersededWrites

PUSHES_MAX = 2
"""The most pushes in transit to one peer."""
TIMEOUTS_MAX = 2
"""After this many consecutive timeouts, a peer gets no gossip until any message arrives from it.

Its return triggers anti-entropy, which repairs what it missed.
"""
SUPERSEDED_DOT_BYTES = 28
"""The approximate encoded size of one superseded dot."""
BUSY_DELAY_MS = 2
"""How long a busy sender lets updates wait for others, unless ``rumor_coalesce_ms`` is set."""
PARTIAL_BATCH_DELAY_MS = 20
"""Keeps a steady stream of writes from filling a peer's window with tiny pushes."""
PROBE_INTERVAL_MS = 200
PROBES_MAX = 30
"""After a timeout, stalled peers are probed this many times, so that all writers notice a heal together."""
WAIT_ROUND_TRIPS = 4
"""Peers are asked to wait for a delivery confirmation for this many round trips."""
BURST_MS_MAX = 60_000
"""A burst of writes postpones anti-entropy with a slow peer for at most this long."""
WINDOW_BYTES_MAX = 2 << 20
"""The most bytes in flight to one peer."""
BACKLOG_BYTES_MAX = 32 << 20
"""The most bytes that a sender keeps for peers that lack them."""

type ReadRow = Callable[[Key], InlineEntry | Offer | None]
"""Returns a key's committed entry in wire form, or None if it is missing or unreadable."""


class Coalescer:
    """Decides how long an update waits so that others can share its push.

    Waiting helps only if another update is about to follow. A sender therefore waits only while it is *busy*,
    which means that its previous update came within ``BUSY_DELAY_MS``.
    """

    __slots__ = ("_delay_ms", "_fixed_ms", "_last_update_ms")

    def __init__(self, tuning: Tuning) -> None:
        self._fixed_ms = self._delay_ms = tuning.rumor_coalesce_ms
        self._last_update_ms = -BUSY_DELAY_MS - 1

    def record_update(self, now_ms: int) -> int:
        """Return when to send an update. All updates of one commit get the same time."""
        if now_ms != self._last_update_ms and not self._fixed_ms:
            self._delay_ms = BUSY_DELAY_MS if now_ms - self._last_update_ms <= BUSY_DELAY_MS else 0
        self._last_update_ms = now_ms
        return now_ms + self._delay_ms


class BatchBudget:
    """Counts the items of one push against ``batch_rows_max`` and ``batch_bytes_max``.

    The last item may take a batch over its byte limit, but not to more than twice that size. The first item
    always fits, or a huge entry could never be sent.
    """

    __slots__ = ("_bytes_max", "_count", "_rows_max", "is_full", "size")

    def __init__(self, tuning: Tuning) -> None:
        self._bytes_max = tuning.batch_bytes_max
        self._rows_max = tuning.batch_rows_max
        self._count = 0
        self.size = 0
        """An offer counts with the full size of its entry, which the peer fetches before acknowledging."""
        self.is_full = False

    def try_add(self, item: InlineEntry | Offer, superseded: tuple[Dot, ...]) -> bool:
        """Count an item and its superseded dots. Return False, and count nothing, if they do not fit."""
        item_size = item.size if isinstance(item, Offer) else len(item.key) + len(item.data)
        size = self.size + item_size + SUPERSEDED_DOT_BYTES * len(superseded)
        if self._count and size > 2 * self._bytes_max:
            return False
        self.size = size
        self._count += 1
        self.is_full = size >= self._bytes_max or self._count >= self._rows_max
        return True


def is_bulky_offer(item: InlineEntry | Offer) -> bool:
    """Return True for an offer of a full chunk or more, which travels apart from the smaller entries.

    The receiver draws the same line (``chunks/source.py``), and queues it behind other large entries.
    """
    return isinstance(item, Offer) and item.size >= CHUNK_BYTES


def encode_superseded(by_index: Iterable[tuple[int, tuple[Dot, ...]]]) -> tuple[SupersededWrites, ...]:
    """Encode the dots that each item of a push has superseded.

    ``by_index`` pairs the position of an item in the push with its dots. ``NodeClock`` serves here only as a
    compact set of dots.
    """
    return tuple(
        SupersededWrites(index, encode_clock(NodeClock().with_dots(dots))) for index, dots in by_index if dots
    )


def bytes_of(entries: Iterable[InlineEntry]) -> int:
    """Return the total size of the keys and the data."""
    return sum([len(entry.key) + len(entry.data) for entry in entries])
