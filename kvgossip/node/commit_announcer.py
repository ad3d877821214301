"""Announces committed rows to gossip and to the node's metrics.

An ordinary batch is announced in one call. The watches (the clients' change feeds) get it by another route.

A *long transaction*, such as a slow Lua script, may write so many rows that one call would stall the node.
Its batch becomes readable at once, but this module announces it in steps, and to the watches as well. Its
clients and the next commit wait for the last step, so that updates are announced in commit order.
"""

from collections.abc import Iterator
from itertools import islice

from kvgossip.model.causality.hlc import LOGICAL_BITS
from kvgossip.model.ids import Address, Key
from kvgossip.node.components import Components
from kvgossip.node.interface.effects import ArrivalPath, Arrived, Done, Now, Replicated, Visible
from kvgossip.node.write_path.merge_job import RumorOrigin
from kvgossip.node.write_path.pending_batch import PendingBatch
from kvgossip.node.write_path.staged_row import StagedRow

ANNOUNCED_ROWS_MAX = 512
NOTIFICATIONS_MAX = 8_192
"""The limits on one step of an announcement: its rows, and its rows times the number of watches."""


class CommitAnnouncer:
    """Call ``announce`` after each commit, and then ``announce_next_rows`` while ``is_announcing``."""

    def __init__(self, components: Components) -> None:
        self._components = components
        self._disseminator = components.disseminator
        self._effects = components.effects
        self.is_announcing = False
        self._unannounced_rows: Iterator[tuple[Key, StagedRow]] = iter(())
        self._held_responses: list[Done] = []

    def announce(self, pending: PendingBatch, now: Now) -> None:
        if pending.has_long_transaction:
            self._begin_announcement(pending)
        else:
            self._report_lags(pending.rows, now)
            self._disseminator.handle_written(pending.rows, now.monotonic_ms)
        # These two optional events serve traces and experiments.
        if self._components.profile.announces_visible and pending.rows:
            dots = {key: () if row.entry is None else row.entry.dots() for key, row in pending.rows.items()}
            self._effects.notify(Visible(dots))
        if self._components.profile.announces_arrivals:
            self._report_arrivals(pending)

    def announce_next_rows(self, now: Now) -> None:
        """Pass some rows of the last commit to gossip and watches. At the end, respond to clients."""
        watches = self._components.watches
        rows_max = min(ANNOUNCED_ROWS_MAX, 1 + NOTIFICATIONS_MAX // (1 + watches.count))
        rows = dict(islice(self._unannounced_rows, rows_max))
        self._report_lags(rows, now)
        self._disseminator.handle_written(rows, now.monotonic_ms)
        watches.notify_rows(rows)
        if len(rows) < rows_max:
            self.is_announcing = False
            watches.finish_notifying()
            for response in self._held_responses:
                self._effects.add(response)
            self._held_responses = []

    def _begin_announcement(self, pending: PendingBatch) -> None:
        """Queue the rows, and take the client responses out of the batch to send them after the last step."""
        self.is_announcing = True
        self._unannounced_rows = iter(pending.rows.items())
        self._held_responses = [Done(ticket, result) for ticket, result in pending.results]
        pending.results = []

    def _report_lags(self, rows: dict[Key, StagedRow], now: Now) -> None:
        """Report the replication lag of each entry from a peer: the age of its HLC timestamp, at least 0."""
        wall_ms = self._components.clock.wall_ms(now)
        # ``source`` is the peer that sent the row. Without its logical bits, a timestamp is a wall time.
        written_at_ms = [
            row.entry.last_stamp >> LOGICAL_BITS for row in rows.values() if row.source and row.entry
        ]
        if written_at_ms:
            lags_ms = [wall_ms - at_ms if at_ms < wall_ms else 0 for at_ms in written_at_ms]
            self._effects.notify(Replicated(tuple(lags_ms)))

    def _report_arrivals(self, pending: PendingBatch) -> None:
        """Report which keys changed, and where each update came from."""
        client_keys = tuple(
            key for key, row in pending.rows.items() if row.is_local_write and row.source is None
        )
        if client_keys:
            self._effects.notify(Arrived(client_keys, ArrivalPath.CLIENT, Address("")))
        for job in pending.jobs:
            path = ArrivalPath.RUMOR if isinstance(job.origin, RumorOrigin) else ArrivalPath.EXCHANGE
            if job.updates:
                self._effects.notify(Arrived(tuple(key for key, _ in job.updates), path, job.sender))
