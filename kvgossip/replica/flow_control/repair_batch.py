"""Limits the entries per message when a node repairs or bootstraps a peer.

A node serves no clients while it reads or merges a message, and a repair can keep it busy for seconds or
minutes. Each batch (``batch_rows_max`` entries) is therefore split into several messages, called *parts*,
between which clients are served. A large transfer keeps proportionally more messages in flight, so a round
trip and a commit carry as many entries as they would with unsplit batches.

For example, anti-entropy splits the default batch of 512 entries into two messages of 256. A large transfer
on a LAN then has 16 requests in flight instead of 8, which is still 4,096 entries.
"""

from typing import NamedTuple

from kvgossip.config import Tuning

EXCHANGE_PARTS_MAX = 2
"""The most messages per anti-entropy batch. With four, a bootstrap costs noticeably more CPU per entry."""
PART_ROWS_MIN = 128
"""Reading or merging this many entries takes about 2 ms. Fewer would mostly add messages and commits."""

LAN_REQUESTS = 8
"""Anti-entropy's concurrent requests on a LAN, before the split. More batches would only delay clients."""


class MessageLimits(NamedTuple):
    """A batch as ``messages_per_batch`` messages of at most ``rows_max`` entries."""

    messages_per_batch: int
    rows_max: int


def exchange_message_limits(tuning: Tuning) -> MessageLimits:
    """Return the limits for the entries that anti-entropy fetches or pushes."""
    count = max(1, min(tuning.batch_rows_max // PART_ROWS_MIN, EXCHANGE_PARTS_MAX))
    return MessageLimits(count, tuning.batch_rows_max // count)


def lan_requests_max(tuning: Tuning, entry_count: int) -> int:
    """Return how many anti-entropy requests may be in flight on a LAN to transfer ``entry_count`` entries."""
    is_large_transfer = entry_count > LAN_REQUESTS * tuning.batch_rows_max
    if is_large_transfer:
        return LAN_REQUESTS * exchange_message_limits(tuning).messages_per_batch
    return LAN_REQUESTS
