"""Checks that keys keep advancing while they are being rewritten.

The other liveness checkers wait until the writes have stopped, so they miss a key that replicates only once
nobody writes it. This one judges the *lag* of every version during the run: the time from its commit until
every node stores it or a later version.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from kvgossip.lab.sim.scheduler import SECOND
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.ids import Key
from tests.simulation.world.checker import Checker
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.oracle.disk_oracle import DurableBatch

ROUND_TRIPS_PER_TRANSFER = 8
"""One to offer a version, two to compare Merkle trees, and five for a window to grow from one chunk to 16."""

Position = dict[int, int]
"""How far an entry has advanced: its latest dot of each writer, or under 0 the timestamp of an LWW value."""


class Path(NamedTuple):
    """The worst case for the way of a version from its writer to another node."""

    hop_count: int
    round_trip_us: int
    bytes_per_s: int | None
    """The bandwidth of a link, or None if it is unlimited."""
    sharing_count: int
    """How many pairs of a sender and a receiver share one link."""
    wait_us: int
    """How long the version may have to wait for an anti-entropy round."""

    def lag_us_max(self, version_bytes: int) -> int:
        """Return the bound on the lag, if one version of every key that is written takes ``version_bytes``.

        A *transfer* moves one version of each key over one hop, for each pair of nodes that shares the link.
        At every hop, a version may just miss a transfer, and then takes the next one:

            transfer = ROUND_TRIPS_PER_TRANSFER * round trip + sharing_count * version_bytes / bandwidth
            lag     <= wait for anti-entropy + 2 * hop_count * transfer

        The rate of writes is not part of the bound.
        """
        transfer_us = ROUND_TRIPS_PER_TRANSFER * self.round_trip_us
        if self.bytes_per_s is not None:
            transfer_us += self.sharing_count * version_bytes * SECOND // self.bytes_per_s
        return self.wait_us + 2 * self.hop_count * transfer_us


@dataclass(slots=True)
class _KeyProgress:
    latest: Position = field(default_factory=dict)
    by_node: dict[str, Position] = field(default_factory=dict)
    in_transit: deque[tuple[int, Position]] = field(default_factory=deque)
    """The commit time and position of each version that some node lacks, oldest first."""
    advance_count: int = 0
    advanced_us: int = 0


class KeysAdvance(Checker):
    """Every version of ``keys``, or a later one, is durable on all nodes within ``lag_us_max``.

    The caller keeps the nodes connected and healthy, and derives the bound with ``Path.lag_us_max``.
    """

    def __init__(self, cluster: Cluster, keys: Iterable[Key], lag_us_max: int) -> None:
        super().__init__(cluster.history, cluster.oracle)
        self.lag_us_max = lag_us_max
        self.worst_lag_us = 0
        self.version_count = 0
        """How many versions have reached all nodes in time."""
        self._scheduler = cluster.scheduler
        self._keys = {key: _KeyProgress() for key in keys}
        self._since_us = {node.name: 0 for node in cluster.nodes}

    def add_node(self, node: str) -> None:
        """Judge a node that has just finished bootstrapping. Its lag counts from now."""
        self._since_us[node] = self._scheduler.now_us

    def is_replicated(self, key: Key) -> bool:
        return not self._keys[key].in_transit

    @property
    def advance_count(self) -> int:
        """How often the slowest key has reached all nodes in a version written since its last advance."""
        return min(progress.advance_count for progress in self._keys.values())

    def on_durable(self, durable: DurableBatch) -> None:
        rows = self._oracle.disks[durable.node].non_registers
        for key, progress in self._keys.items():
            if (entry := rows.get(key)) is None:
                continue
            position = _position_of(entry)
            if _advance(progress.latest, position):
                progress.in_transit.append((self._scheduler.now_us, position))
            if _advance(progress.by_node.setdefault(durable.node, {}), position):
                self._judge(key, progress)

    def check(self) -> None:
        """Fail if a version is overdue. Call this periodically, because a stalled node commits nothing."""
        for key, progress in self._keys.items():
            self._judge(key, progress)

    def _judge(self, key: Key, progress: _KeyProgress) -> None:
        now_us = self._scheduler.now_us
        while progress.in_transit:
            written_us, position = progress.in_transit[0]
            lacking = [node for node in self._since_us if not _includes(progress.by_node.get(node), position)]
            for node in lacking:
                lag_us = now_us - max(written_us, self._since_us[node])
                self.worst_lag_us = max(self.worst_lag_us, lag_us)
                if lag_us > self.lag_us_max:
                    raise self.fail(
                        f"{node} is {lag_us / SECOND:.1f} s behind on {key!r}, and the bound is"
                        f" {self.lag_us_max / SECOND:.1f} s; the key has advanced {progress.advance_count}"
                        f" times, and {len(progress.in_transit)} versions are outstanding"
                    )
            if lacking:
                return
            progress.in_transit.popleft()
            self.version_count += 1
            if written_us >= progress.advanced_us:
                progress.advance_count += 1
                progress.advanced_us = now_us


def _position_of(entry: Entry) -> Position:
    if isinstance(entry, LwwRegister):
        return {0: entry.timestamp}
    return {dot.writer: dot.counter for dot in sorted(entry.known_dots())}


def _includes(position: Position | None, other: Position) -> bool:
    return position is not None and all(position.get(writer, 0) >= other[writer] for writer in other)


def _advance(position: Position, other: Position) -> bool:
    """Raise ``position`` to include ``other``. Return True if that changed it."""
    ahead = {writer: count for writer, count in other.items() if count > position.get(writer, 0)}
    position.update(ahead)
    return bool(ahead)
