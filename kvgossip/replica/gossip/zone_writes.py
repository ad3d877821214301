"""The writes that enter the zone at this node, and the peers that will acknowledge them."""

from collections.abc import Sequence
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.ids import Address
from kvgossip.replica.gossip.backpressure import Recipient
from kvgossip.replica.gossip.batch_origin import BatchOrigin
from kvgossip.replica.gossip.pushes import BURST_MS_MAX
from kvgossip.replica.gossip.rumor_mongering import RumorMonger
from kvgossip.replica.gossip.write_queue import WriteQueue
from kvgossip.replica.writes.pending_batch import StagedRow

LATEST_ROWS_MAX = 512
"""The rows of a larger commit are not kept for ``find_latest``."""


class PushedWrite(NamedTuple):
    """The positions of one or more writes, by which the acknowledgments of pushes refer to them."""

    start: int
    end: int
    positions: Sequence[int]
    """The position of each write, in the order of their counters."""
    peers: Sequence[Recipient]
    """The responsive peers that have yet to acknowledge any of them."""
    round_trip_ms: int
    """How long the fastest of those takes."""
    has_next_hop: bool
    """True if those peers pass the writes on to others."""


class ZoneWrites:
    def __init__(self, tuning: Tuning, queue: WriteQueue, origin: BatchOrigin, rumors: RumorMonger) -> None:
        self._tuning = tuning
        self._burst_started_ms = 0
        self._burst_ends_ms = 0
        """A burst that an exchange meets after this time is a new one."""
        self.queue = queue
        self._origin = origin
        self._rumors = rumors
        self._latest_rows: Sequence[StagedRow] = ()
        """The rows of the latest commit, if all went straight into batches, at ``_latest_start``."""
        self._latest_start = 0
        self._latest_positions: dict[Dot, int] | None = None
        """The positions of the registers among them, by own and superseded dot. It is built on demand."""

    def is_sending_burst(self, peer: Address, *, missing_count: int, now_ms: int) -> bool:
        """True while a burst waits for a slow link, and may be most of the rows that ``peer`` lacks.

        ``missing_count`` is this node's row count minus the peer's.
        """
        held_count = self.queue.held_count
        # Without missing rows, the offers are probably versions of hot keys, which never end.
        has_new_keys = self._rumors.uses_ring and missing_count > 0
        offered_count = self._rumors.delivery.fetch_backlog_count(peer) if has_new_keys else 0
        if held_count <= self._tuning.hot_after_exchange_max and not offered_count:
            return False
        if now_ms >= self._burst_ends_ms:
            self._burst_started_ms = now_ms
        self._burst_ends_ms = now_ms + 2 * self._tuning.exchange_interval_ms
        is_recent = now_ms < self._burst_started_ms + BURST_MS_MAX
        # The factor allows for the backlogs of further hops.
        return is_recent and missing_count <= 2 * (held_count + offered_count + self._origin.backlog_count)

    def add(self, rows: Sequence[StagedRow], now_ms: int) -> None:
        self._latest_start, self._latest_positions = self._origin.end, None
        are_all_sent = self.queue.add(rows, now_ms)
        self._latest_rows = rows if are_all_sent and len(rows) <= LATEST_ROWS_MAX else ()

    def find_latest(self, last: Dot, first_counter: int, *, has_next_hop: bool) -> PushedWrite | None:
        """Return the positions of consecutive ``kv`` writes, if all are of the latest commit."""
        if self._latest_positions is None:
            self._latest_positions = {
                dot: position
                for position, row in enumerate(self._latest_rows, start=self._latest_start)
                if isinstance(row.entry, LwwRegister)
                for dot in (row.entry.dot, *row.superseded)
            }
        positions = []
        for counter in range(first_counter, last.counter + 1):
            if (position := self._latest_positions.get(Dot(last.writer, counter))) is None:
                return None
            positions.append(position)
        peers = self._origin.recipients_lacking(min(positions))
        round_trip_ms = min([peer.round_trip_ms for peer in peers], default=0)
        return PushedWrite(min(positions), max(positions) + 1, positions, peers, round_trip_ms, has_next_hop)
