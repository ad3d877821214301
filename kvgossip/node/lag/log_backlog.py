"""Estimates how many entries a peer has yet to replay from its replication log, for the lag report.

After an outage, a peer resends the keys that it wrote meanwhile, but does not say how many there are. It
sends the last version of each key, in the order of the keys' first writes. Each version has a dot: its writer
and that writer's consecutive write number. The estimate is how far these numbers lie, on average, before the
peer's last write. That works for both typical workloads:

* **Each key was written once.** If the last write is number 1,000, a first batch with writes 1 to 100 leaves
  900 entries, and a second with writes 101 to 200 leaves 800. Every batch gives a fresh estimate.
* **N keys were overwritten at random.** Each write hits a given key with a chance of 1 in N. Going back from
  the end, it therefore takes N writes on average to find that key's last one. This holds for every batch, so
  it gives the total rather than the remainder. Only the first batch is used, and later ones are subtracted.

Nearly consecutive write numbers in a batch indicate the first workload.
"""

from collections import Counter
from collections.abc import Sequence

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import ReplicaId


class LogBacklog:
    def __init__(self) -> None:
        self.estimate: int | None = None
        """The number of entries still to come, or None if that is unknown."""
        self._is_first_batch = True

    def add(self, batch: Sequence[Sequence[Dot]], *, announced: Dot | None, clock: NodeClock) -> None:
        """Record a batch, given as the dots of each entry.

        ``announced`` is the peer's last write according to its handshake, and ``clock`` is the local node
        clock.
        """
        writer = _most_frequent_writer(batch)
        if writer is None:
            return
        self.count_down(len(batch))
        counters = _last_counters(batch, writer)
        is_nearly_consecutive = max(counters) - min(counters) < 2 * len(counters)
        if self._is_first_batch or is_nearly_consecutive:
            last_announced = announced.counter if announced is not None and announced.writer == writer else 0
            log_end = _find_log_end(counters, announced=last_announced, received=clock.max_counter(writer))
            if log_end is not None:
                self._lower_to(_count_following(counters, log_end))
        self._is_first_batch = False

    def count_down(self, arrived_count: int) -> None:
        """Record that some of the entries have arrived, from the log or by anti-entropy."""
        if self.estimate is None:
            return
        self.estimate -= arrived_count
        if self.estimate <= 0:
            self.estimate = None  # unknown again: the replay may be over, or the estimate was too low

    def _lower_to(self, remaining: int) -> None:
        if self.estimate is None or remaining < self.estimate:  # a backlog only shrinks
            self.estimate = remaining


def _most_frequent_writer(batch: Sequence[Sequence[Dot]]) -> ReplicaId | None:
    """Guess whose log this is. Entries can also have dots of other writers."""
    dot_counts = Counter(dot.writer for dots in batch for dot in dots)
    return max(dot_counts, key=lambda writer: dot_counts[writer], default=None)


def _last_counters(batch: Sequence[Sequence[Dot]], writer: ReplicaId) -> list[int]:
    """Return, for each entry that ``writer`` has written to, the number of its last such write."""
    counters = []
    for dots in batch:
        by_writer = [dot.counter for dot in dots if dot.writer == writer]
        if by_writer:
            counters.append(max(by_writer))
    return counters


def _find_log_end(counters: list[int], *, announced: int, received: int) -> int | None:
    """Return the number of the peer's last write, or None if it is unknown.

    Suppose that the batch has writes 101 to 200. If the handshake ``announced`` write 1,000, the log reaches
    at least that far. If it announced 50, it is outdated, and the only clue is the highest write ``received``
    here. Write 1,000 would be a new one that came by gossip, but 210 may just be part of the replay.
    """
    log_end = max(announced, received)
    if announced >= max(counters):
        return log_end
    is_a_batch_ahead = _count_following(counters, log_end) >= len(counters)
    return log_end if is_a_batch_ahead else None


def _count_following(counters: list[int], log_end: int) -> int:
    """Estimate how many entries follow a batch with these counters.

    Writes 1 to 100 of 1,000 are on average 950 from the end. That distance is measured from the middle of the
    batch, whose second half has arrived too, so 900 entries follow.
    """
    mean_distance = log_end - sum(counters) // len(counters)
    return max(mean_distance - len(counters) // 2, 0)
