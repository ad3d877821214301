"""Stores what an anti-entropy exchange delivers, and resumes the exchange once that is durable::

    initiator:  handle_response -> merge and commit -> finish_fetch  (sends the next requests)
    responder:  handle_request  -> merge and commit -> finish_give   (acknowledges with ``Given``)

When all differences are repaired, the exchange delivers the peer's node clock, which is committed too. If
``admission`` refuses a merge, the exchange ends, and a later one repairs the rest.
"""

from dataclasses import replace
from math import inf

from kvgossip.errors import CorruptRowError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Address
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.merging.merger import Merger
from kvgossip.replica.repair.responder import ExchangeResponder
from kvgossip.replica.repair.scheduler import ExchangeScheduler
from kvgossip.replica.repair.zones.router import ZoneRouter
from kvgossip.replica.writes.admission import Admission
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.pending_batch import FetchOrigin, GiveOrigin, MergeJob
from kvgossip.wire import messages
from kvgossip.wire.messages import InlineEntry, Offer

HEAL_MS = 2_000
"""How long after a large partition repaired entries are still not gossiped."""
ZONE_GOSSIPED_MAX = 4_096
"""The most entries that are gossiped from one exchange with another zone."""


class ExchangeMerges:
    def __init__(
        self,
        scheduler: ExchangeScheduler,
        responder: ExchangeResponder,
        zone_router: ZoneRouter,
        *,
        merger: Merger,
        group_commit: GroupCommit,
        horizon_state: GcHorizonState,
        admission: Admission,
        outbox: Outbox,
        gossiped_entries_max: int,
    ) -> None:
        self._scheduler = scheduler
        self._responder = responder
        self._zone_router = zone_router
        self._merger = merger
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._admission = admission
        self._outbox = outbox
        self._gossiped_entries_max = gossiped_entries_max
        self._no_gossip_until_ms = -inf

    def handle_partition(self, *, is_large: bool, now_ms: int) -> None:
        """Record whether this node is cut off from so many members that every node will sync at the heal."""
        self._no_gossip_until_ms = inf if is_large else min(self._no_gossip_until_ms, now_ms + HEAL_MS)

    # -- as initiator

    def handle_response(
        self, sender: Address, response: messages.ExchangeResponse, horizon_id: int, now: Now
    ) -> None:
        """Stage what a response delivers: the peer's node clock, or entries and offers."""
        exchange = self._scheduler.find_session(sender, response.session)
        if exchange is None:
            return
        if not self._admission.can_merge():
            exchange.abort()
            return
        peer_found_stale_rows = isinstance(response, messages.Given) and any(response.stale_decisions)
        if peer_found_stale_rows:  # the exchange is about to remove them (``drop_stale_row``)
            self._horizon_state.start_dropping_stale_rows()
        is_clock = isinstance(response, messages.ClockShared)
        if is_clock and not self._horizon_state.may_adopt_clock(exchange.batch_number):
            exchange.handle_closed(is_busy=True)  # it is soon repeated
            return
        received = exchange.handle_response(response, now.monotonic_ms)
        if isinstance(received, NodeClock):
            self._adopt_clock(sender, received, now.monotonic_ms)
        elif received is not None:
            entries, offers = received
            is_behind = exchange.is_peer_behind
            origin = FetchOrigin(response.session, response.sequence, horizon_id, is_behind)
            if isinstance(response, messages.Fetched) and response.delta_after:
                origin = replace(
                    origin, delta_after=response.delta_after, delta_remaining=response.delta_remaining
                )
            self._merger.begin(sender, origin, entries, offers, now)

    def finish_fetch(self, job: MergeJob, origin: FetchOrigin, now_ms: int) -> bool:
        """Resume the initiator after its fetched entries are durable. Return True to gossip them.

        The initiator then pushes back the keys whose merged entry differs from the peer's.
        """
        self._responder.delta_state.record_committed(origin.delta_after, job.update_count)
        exchange = self._scheduler.find_session(job.sender, origin.session)
        if exchange is None:  # it has ended in the meantime
            repaired_count = job.update_count
        else:
            exchange.handle_merged(
                origin.sequence,
                changed_count=job.update_count,
                rejected_count=job.rejected_count,
                outdated_at_sender=job.outdated_at_sender,
                now_ms=now_ms,
            )
            repaired_count = exchange.repaired_count
        return self._pass_on(job, origin.session, repaired_count, now_ms)

    def drop_stale_row(self, peer: Address, item: InlineEntry | Offer) -> bool:
        """Remove an entry that ``peer`` identified as deleted. Return False if its writes may remain.

        The row may have changed since it was sent. A new TTL does not save a deleted value, but a row with a
        new sibling or increment must stay until the peer has checked it again.
        """
        key, group_commit = item.key, self._group_commit
        digest = item.digest if isinstance(item, Offer) else group_commit.digest_of(key, item.data)
        summary = group_commit.find_summary(key, prefetched={})
        if summary is None:
            return True
        if summary.digest != digest:
            if not self._horizon_state.is_behind:  # the value has only expired, and a merge removes it
                return True
            _, current = group_commit.find_entry(key)
            if not isinstance(current, LwwRegister):
                return False
            sent_dots = item.dots if isinstance(item, Offer) else decode_entry(key, item.data).dots()
            if current.dot not in sent_dots:  # it was overwritten
                return True
        group_commit.stage_removal(key, summary, source=peer)
        return True

    # -- as responder

    def handle_request(
        self, sender: Address, request: messages.ExchangeRequest, horizon_id: int, now: Now
    ) -> None:
        """Serve a request, and stage what it delivers: a node clock, or a ``Give``."""
        try:
            received = self._responder.handle_request(sender, request, now.monotonic_ms)
        except CorruptRowError:
            self._outbox.send(sender, messages.ExchangeOver(request.session, is_busy=False))
            raise
        if received is None:
            return
        if not self._admission.can_merge():
            self.reject_give(sender, request.session)
        elif isinstance(received, NodeClock):
            batch_number = self._responder.sessions.batch_number(sender, request.session)
            if not self._horizon_state.may_adopt_clock(batch_number):
                self._scheduler.request_soon(sender, now.monotonic_ms)
                return
            self._adopt_clock(sender, received, now.monotonic_ms)
            # The peer sends its clock only after a full repair. Planned exchanges with it are thus
            # unnecessary, and this node has everything that the peer had when the session opened.
            self._scheduler.handle_synced_by_peer(sender)
            self._scheduler.record_synced(sender, self._responder.sessions.opened_ms(sender, request.session))
        else:
            is_behind = self._responder.sessions.is_behind(sender, received.session)
            newer_keys = tuple(received.newer_keys)
            origin = GiveOrigin(
                received.session,
                received.sequence,
                newer_keys,
                horizon_id,
                is_behind,
                received.delta_after,
                received.delta_remaining,
            )
            self._merger.begin(sender, origin, received.entries, received.offers, now)

    def finish_give(self, job: MergeJob, origin: GiveOrigin, now_ms: int) -> bool:
        """Acknowledge the entries of a ``Give`` after they are durable. Return True to gossip them.

        Raises ``CorruptRowError``, which ends that exchange.
        """
        self._responder.delta_state.record_committed(origin.delta_after, job.update_count)
        newer_positions = [(self._group_commit.hash_of(key), key) for key in origin.newer_keys]
        try:
            repaired_count = self._responder.handle_merged(
                job.sender,
                origin.session,
                origin.sequence,
                changed_count=job.update_count,
                rejected_count=job.rejected_count,
                newer_positions=newer_positions,
                stale_decisions=job.stale_decisions,  # which of its rows the initiator must drop
            )
        except CorruptRowError:
            self.reject_give(job.sender, origin.session)
            raise
        return self._pass_on(job, origin.session, repaired_count, now_ms)

    def reject_give(self, sender: Address, session: int) -> None:
        """End a session whose ``Give`` or node clock cannot be committed, and tell the waiting initiator."""
        self._responder.sessions.handle_closed(sender, session)
        self._outbox.send(sender, messages.ExchangeOver(session, is_busy=False))

    # -- in both roles

    def _adopt_clock(self, sender: Address, clock: NodeClock, now_ms: int) -> None:
        """Merge the peer's node clock into the local one, now that this node has all of its writes."""
        self._horizon_state.stage_latest_if_behind()
        self._group_commit.stage_clock(clock)
        self._scheduler.peer_clocks.record(sender, clock, now_ms)

    def _pass_on(self, job: MergeJob, session: int, repaired_count: int, now_ms: int) -> bool:
        """Return True to gossip the updates of ``job``, unless the exchange has repaired too many so far.

        A few entries are probably rumors that died out early. Many entries suggest that this node was away,
        and that its peers have them already. The router may schedule further exchanges to spread those.
        After a large partition, even a few are not gossiped, because each peer fetches them itself.

        Entries from another zone enter this one only here, so the neighbors lack them. An exchange with those
        could not start until the present one has ended, several slow round trips later.
        """
        is_bulk = repaired_count > self._gossiped_entries_max or now_ms < self._no_gossip_until_ms
        if job.updates:
            self._zone_router.handle_merged(job.sender, session, is_bulk=is_bulk, now_ms=now_ms)
        is_new_to_zone = self._gossiped_entries_max > 0 and self._zone_router.is_in_other_zone(job.sender)
        return not is_bulk or (is_new_to_zone and repaired_count <= ZONE_GOSSIPED_MAX)
