"""Limits the entries per message when a node repairs or bootstraps a peer.

A node serves no clients while it reads or merges a message, and a repair can keep it busy for seconds or
minutes. Each batch (``batch_rows_max`` entries) is therefore split into several messages, called *parts*,
between which clients are served. A large transfer keeps proportionally more messages in flight, so a round
trip and a commit carry as many entries as they would with unsplit batches.
"""

from typing import NamedTuple

from kvgossip.config import Tuning

BACKLOG_PARTS_MAX = 4
"""The most messages per batch of a backlog: the missed writes that are replayed to a returning peer.

These messages are kept small because, after a partition, all nodes merge the backlogs of several peers at
once. See ``protocol/gossip/log_replay.py``.
"""
EXCHANGE_PARTS_MAX = 2
"""The most messages per anti-entropy batch. With four, a bootstrap costs noticeably more CPU per entry."""
PART_ROWS_MIN = 128
"""Reading or merging this many entries takes about 2 ms. Fewer would mostly add messages and commits."""


class MessageLimits(NamedTuple):
    """A batch as ``messages_per_batch`` messages of at most ``rows_max`` entries."""

    messages_per_batch: int
    rows_max: int


def replay_message_limits(tuning: Tuning) -> MessageLimits:
    """Return the limits for replaying the writes that a returning peer has missed."""
    return _split(tuning.batch_rows_max, BACKLOG_PARTS_MAX)


def exchange_message_limits(tuning: Tuning) -> MessageLimits:
    """Return the limits for the entries that anti-entropy fetches or pushes."""
    return _split(tuning.batch_rows_max, EXCHANGE_PARTS_MAX)


def _split(batch_rows: int, parts_max: int) -> MessageLimits:
    count = max(1, min(batch_rows // PART_ROWS_MIN, parts_max))
    return MessageLimits(count, batch_rows // count)
