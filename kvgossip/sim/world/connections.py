"""Connections between simulated nodes, opened on demand and closed when either process ends.

As with TCP, both replicas get ``handle_connected`` when a connection opens. If a peer is unreachable, the
sender gets ``handle_send_failed``: immediately if the connection is refused, or after a timeout during a
partition. A single ``handle_send_failed`` stands for all frames pending to that peer, and closes the
connection.
"""

from collections.abc import Callable
from functools import partial

from kvgossip.sim.world.node import Input, SimNode
from kvgossip.sim.world.scheduler import MS, SECOND, Scheduler

CONNECT_TIMEOUT_US = 1 * SECOND
"""Shorter than in the runtime, so that a partition of some seconds causes more failures."""
REFUSED_US = 1 * MS
"""How long it takes to learn that no process listens."""

Feed = Callable[[SimNode, Input], None]
Log = Callable[[SimNode, str], None]
Pair = tuple[str, str]


class Connections:
    """All connections of a cluster. ``feed`` gives a node an input; ``log`` writes to the trace."""

    def __init__(self, scheduler: Scheduler, feed: Feed, log: Log) -> None:
        self._scheduler = scheduler
        self._feed = feed
        self._log = log
        self._open: dict[Pair, tuple[int, int]] = {}
        """Maps each sorted pair of node names to their start counts when the connection opened."""
        self._failing: set[Pair] = set()
        """(from, to) of links whose failure will be reported soon."""

    def is_open(self, first: SimNode, second: SimNode) -> bool:
        pair, start_counts = _connection_id(first, second)
        return self._open.get(pair) == start_counts

    def open(self, sender: SimNode, receiver: SimNode) -> None:
        """Open a connection and notify both ends: the first frame of ``sender`` has arrived."""
        pair, start_counts = _connection_id(sender, receiver)
        self._open[pair] = start_counts
        self._log(receiver, f"connected with {sender.name}")
        self._feed(sender, lambda replica, now: replica.handle_connected(receiver.address, now))
        self._feed(receiver, lambda replica, now: replica.handle_connected(sender.address, now))

    def refuse(self, sender: SimNode, receiver: SimNode) -> None:
        """Fail the send almost immediately, because no process listens at ``receiver``."""
        self._fail_later(sender, receiver, REFUSED_US)

    def time_out(self, sender: SimNode, receiver: SimNode) -> None:
        """Fail the send after a timeout, because ``receiver`` is unreachable."""
        self._fail_later(sender, receiver, CONNECT_TIMEOUT_US)

    def _fail_later(self, sender: SimNode, receiver: SimNode, delay_us: int) -> None:
        link = (sender.name, receiver.name)
        if link not in self._failing:
            self._failing.add(link)
            self._scheduler.after(delay_us, partial(self._fail, sender, receiver))

    def _fail(self, sender: SimNode, receiver: SimNode) -> None:
        self._failing.discard((sender.name, receiver.name))
        self._open.pop(_connection_id(sender, receiver)[0], None)
        self._log(sender, f"cannot send to {receiver.name}")
        self._feed(sender, lambda replica, now: replica.handle_send_failed(receiver.address, now))


def _connection_id(first: SimNode, second: SimNode) -> tuple[Pair, tuple[int, int]]:
    """Return the sorted names and their start counts, so that a restart invalidates the connection."""
    if first.name < second.name:
        return (first.name, second.name), (first.start_count, second.start_count)
    return (second.name, first.name), (second.start_count, first.start_count)
