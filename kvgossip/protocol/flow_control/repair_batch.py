"""How many entries one message carries when a node repairs or bootstraps a peer.

A node serves no client while it reads or merges a message, and such a transfer consists of nothing else for
seconds or minutes. So each batch is split into several messages. In a large transfer, that many more messages
are in flight, so that a round trip and a commit carry as many entries as they would with whole batches.
"""

from typing import NamedTuple

from kvgossip.config import Tuning

BACKLOG_PARTS_MAX = 4
"""After a partition, all nodes merge the backlogs of several peers at once."""
EXCHANGE_PARTS_MAX = 2
"""With four, each entry of a bootstrap costs noticeably more CPU time."""
PART_ROWS_MIN = 128
"""Reading or merging this many entries takes about 2 ms. Fewer would mostly add messages and commits."""


class BatchSplit(NamedTuple):
    """A batch as ``per_batch`` messages of at most ``rows_max`` entries."""

    per_batch: int
    rows_max: int


def backlog_parts(tuning: Tuning) -> BatchSplit:
    """For the writes that a returning peer has missed."""
    return _split(tuning.batch_rows_max, BACKLOG_PARTS_MAX)


def exchange_parts(tuning: Tuning) -> BatchSplit:
    """For the entries that anti-entropy fetches or gives."""
    return _split(tuning.batch_rows_max, EXCHANGE_PARTS_MAX)


def _split(batch_rows: int, parts_max: int) -> BatchSplit:
    count = max(1, min(batch_rows // PART_ROWS_MIN, parts_max))
    return BatchSplit(count, batch_rows // count)
