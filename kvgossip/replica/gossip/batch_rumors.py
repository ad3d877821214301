"""Rumor mongering in which a rumor is a batch of writes, and only its first round carries them.

**The first round.** A node that has committed a new batch pushes it to at most ``fanout`` peers within the
arc that it was given (``ring.py``). Without faults, every node therefore gets the entries once.

**Later rounds.** A node announces its hot batches to its successors and to random peers, unless they are
known to have them. The feedback says which ones the peer had, and requests those that it lacks
(``batch_inbox.py``). A rumor ends after ``rumor_k`` useless contacts, once the successors have it. A node
that had to request a batch announces it at once, because its neighbors probably lack it too.

Two shortcuts save most of those messages. In a small zone, the origin hears from every member, and sends them
a confirmation. In a larger one, a node sends its predecessors their feedback before they ask.

A successor that still lacks a batch after ``SUCCESSOR_TIMEOUTS`` is left to anti-entropy.

Invariant: at most ``rumors_hot_max`` entries, ``BACKLOG_BYTES_MAX`` bytes and ``REMEMBERED_MAX`` batches are
hot.
"""

from collections import defaultdict
from collections.abc import Container, Mapping, Sequence
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.flow_control.allowance import BACKLOG_MS
from kvgossip.replica.flow_control.retransmission import LARGE_BYTES
from kvgossip.replica.gossip.batch import RumorBatch
from kvgossip.replica.gossip.batch_inbox import REMEMBERED_MAX, BatchInbox
from kvgossip.replica.gossip.batch_link import BatchLink, BatchLinkState
from kvgossip.replica.gossip.batch_peers import BatchPeers, Targets
from kvgossip.replica.gossip.pushes import BACKLOG_BYTES_MAX
from kvgossip.replica.gossip.ring import SUCCESSOR_TIMEOUTS
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import (
    NO_ARC,
    RUMOR_IDS_MAX,
    RumorAnswer,
    RumorConfirmation,
    RumorFeedback,
    RumorIds,
    RumorPush,
)

CONFIRMATION_PERCENT = 80
EARLY_FEEDBACK_PERCENT = 50
"""How long the two shortcuts collect IDs, as percentages of the time until a batch's second round."""
LATE_CONFIRMATION_MS = 10
"""How long a confirmation collects IDs once that time has passed."""
FREQUENT_ROUNDS = 3
"""After this many later rounds, each further one waits an interval longer than the previous one."""


class BatchRumors:
    def __init__(self, tuning: Tuning, rng: Random, outbox: Outbox, inbox: BatchInbox) -> None:
        self._tuning = tuning
        self._outbox = outbox
        self.inbox = inbox
        self.peers = BatchPeers(tuning, rng, outbox)
        self._members = 0
        self._hot: dict[int, RumorBatch] = {}
        """By ID, oldest first."""
        self._hot_bytes = 0
        self._round_at_ms: int | None = None
        self._confirmed_ids: list[int] = []
        self._early_feedback: dict[Address, list[int]] = {}
        self._shortcuts_at_ms: int | None = None
        # These count entries and not batches.
        self.hot_count = self.useful_count = self.removed_count = self.confirmed_count = 0

    @property
    def unreplicated_count(self) -> int:
        """The number of this node's hot writes that no peer is known to have."""
        return sum(len(batch.entries) for batch in self._hot.values() if not batch.known_by)

    # -- the first round

    def spread(self, batch: RumorBatch, targets: Targets, now_ms: int) -> None:
        """Make a durable batch hot, and run its first round."""
        self.inbox.record_stored(batch.id)
        self._hot[batch.id] = batch
        self._hot_bytes += batch.size
        self.hot_count += len(batch.entries)
        batch.wait_ms = max(batch.wait_ms, self.peers.first_round_ms(targets))
        batch.next_round_ms = now_ms + self._first_round_ms(batch)
        for link, arc_end in targets:
            link.push(batch, arc_end, now_ms)
        self._schedule_round(batch.next_round_ms)
        while self._is_oversized():
            self._abandon(next(iter(self._hot.values())), now_ms)

    def handle_push(self, sender: Address, push: RumorPush, now_ms: int) -> bool:
        """Return True if a batch must be merged. A duplicate is acknowledged without decoding its entries."""
        self.inbox.record_arrival(sender, push, now_ms)
        if is_duplicate := self.inbox.has(push.sequence):
            self._outbox.send(sender, RumorAnswer(push.sequence, bytes(len(push.entries))))
        return not is_duplicate

    def handle_stored(self, sender: Address, push: RumorPush, now_ms: int) -> None:
        """Pass on a batch that has become durable. Others may lack it even if it changed nothing here."""
        if self.inbox.has(push.sequence) or push.sequence in self._hot:
            return  # it arrived twice during one commit
        was_requested = self.inbox.record_stored(push.sequence)
        if self.peers.links.keys() <= {sender}:
            return
        wait_ms = min(push.wait_ms, self._tuning.rumor_timeout_ms)
        batch = RumorBatch(push.sequence, push.entries, push.superseded, now_ms, wait_ms, known_by={sender})
        # On slow links, a large batch can take so long that the next nodes have requested it elsewhere.
        batch.is_delayed = was_requested or (wait_ms >= BACKLOG_MS and batch.size > LARGE_BYTES)
        if push.arc_end == NO_ARC:
            self.spread(batch, [], now_ms)
            batch.next_round_ms = now_ms
            self._schedule_round(now_ms)
            return
        self.spread(batch, self.peers.targets(push.arc_end, now_ms), now_ms)
        if not self.peers.is_small_zone:
            for address in self.peers.predecessors():
                if address != sender:
                    self._early_feedback.setdefault(address, []).append(batch.id)
            self._schedule_shortcuts(batch, EARLY_FEEDBACK_PERCENT, now_ms)

    def handle_ack(self, sender: Address, ack: RumorAnswer, now_ms: int) -> None:
        if (link := self.peers.links.get(sender)) is not None:
            new_count = ack.was_new.count(1)
            self.useful_count += new_count
            link.handle_delivered(ack.sequence, now_ms, is_ack=True)
            self._record_contact(sender, ack.sequence, now_ms, is_useless=not new_count)

    def _first_round_ms(self, batch: RumorBatch) -> int:
        return max(self._tuning.rumor_interval_ms, batch.wait_ms)

    # -- later rounds

    def handle_ids(
        self, sender: Address, message: RumorIds, now_ms: int, *, can_store: bool, is_repairing: bool
    ) -> None:
        """Respond to an announcement. Raises ``EncodingError``."""
        had, wanted = [], []
        for rumor in message.rumors:
            if self.inbox.has_writes_of(rumor):
                had.append(rumor.id)
                if (batch := self._hot.get(rumor.id)) is not None:
                    batch.known_by.add(sender)
            elif can_store and self.inbox.try_request(sender, rumor, now_ms, is_repairing=is_repairing):
                wanted.append(rumor.id)
        self._outbox.send(sender, RumorFeedback(message.number, tuple(had), tuple(wanted)))

    def handle_feedback(self, sender: Address, feedback: RumorFeedback, now_ms: int) -> None:
        if (link := self.peers.links.get(sender)) is None:
            return
        was_stalled = link.state(now_ms) is BatchLinkState.STALLED
        for batch_id in feedback.had:
            link.handle_delivered(batch_id, now_ms, is_ack=False)
            self._record_contact(sender, batch_id, now_ms, is_useless=True)
        if feedback.number:
            link.allowance.handle_probe_response(feedback.number, now_ms)
            for batch_id in feedback.wanted:
                link.handle_request(batch_id, self._hot.get(batch_id), feedback.number, now_ms)
            if was_stalled:
                was_outage = link.delay_ms(now_ms) >= self._tuning.rumor_timeout_ms + 2 * link.round_trip_ms
                self._handle_recovered(link, now_ms, was_outage=was_outage)
            else:
                link.finish_feedback(feedback.number, now_ms)

    def _run_round(self, now_ms: int) -> None:
        announced: defaultdict[BatchLink, dict[int, RumorBatch]] = defaultdict(dict)
        waiting = [link for link in self.peers.links.values() if link.is_waiting]
        for link in waiting:
            if link.state(now_ms) in (BatchLinkState.LATE, BatchLinkState.STALLED):
                self.peers.redraw()
            link.handle_timer(now_ms)
            if link.state(now_ms) in (BatchLinkState.LATE, BatchLinkState.STALLED):  # its pushes may be lost
                announced[link] = {batch.id: batch for batch in link.deliveries.unanswered_batches()}
        if due := [batch for batch in self._hot.values() if batch.next_round_ms <= now_ms]:
            successors = self.peers.successors(now_ms)
            others = self.peers.choose_others(successors)
            for batch in due:
                for link in self._advance(batch, successors, others, now_ms):
                    announced[link][batch.id] = batch
        for link, batches in announced.items():
            for batch in batches.values():
                batch.is_delayed |= now_ms >= batch.since_ms + 2 * self._first_round_ms(batch)
            if not link.is_recovering(now_ms):
                link.announce(batches.values(), now_ms)
        self._round_at_ms = now_ms + self._tuning.rumor_interval_ms if self._hot or waiting else None

    def _advance(
        self, batch: RumorBatch, successors: Sequence[BatchLink], others: Sequence[BatchLink], now_ms: int
    ) -> list[BatchLink]:
        """Return the peers of a batch's next round, or end its rumor."""
        tuning = self._tuning
        ends_ms = batch.since_ms + SUCCESSOR_TIMEOUTS * max(tuning.rumor_timeout_ms, tuning.rumor_interval_ms)
        if now_ms >= ends_ms:
            self._abandon(batch, now_ms)
            return []
        chosen = _lacking(batch, successors)
        # The first rounds have normally reached every node, so make only as many contacts as can end it.
        contact_count = min(tuning.rumor_k - batch.useless_count, tuning.fanout)
        if len(chosen) < contact_count:
            chosen += _lacking(batch, others)[: contact_count - len(chosen)]
        if not chosen:
            self._retire(batch)
        batch.round_count += 1
        delay_ms = max(1, 1 + batch.round_count - FREQUENT_ROUNDS) * tuning.rumor_interval_ms
        batch.next_round_ms = min(now_ms + delay_ms, ends_ms)
        return chosen

    def _handle_recovered(self, link: BatchLink, now_ms: int, *, was_outage: bool) -> None:
        """Offer a peer what it has missed. For many batches, one exchange costs less than their IDs."""
        waiting = [batch for batch in self._hot.values() if batch.round_count]
        missed_count = sum(link.address not in batch.known_by for batch in waiting)
        if was_outage and missed_count > self._tuning.hot_after_exchange_max:
            link.give_up(now_ms)
            return
        link.handle_recovered(now_ms)
        for batch in waiting:
            batch.round_count, batch.next_round_ms = 1, now_ms + self._tuning.rumor_interval_ms

    def _schedule_round(self, at_ms: int) -> None:
        if self._round_at_ms is None or at_ms < self._round_at_ms:
            self._round_at_ms = at_ms

    # -- the end of a rumor

    def handle_confirmation(self, confirmation: RumorConfirmation) -> None:
        """End rumors that every member has. An origin that sees other members may have missed one."""
        if confirmation.members == self._members:
            for batch_id in confirmation.ids:
                if (batch := self._hot.get(batch_id)) is not None:
                    self.confirmed_count += len(batch.entries)
                    self._retire(batch)

    def _record_contact(self, peer: Address, batch_id: int, now_ms: int, *, is_useless: bool) -> None:
        if (batch := self._hot.get(batch_id)) is None:
            return
        batch.useless_count += is_useless and peer not in batch.known_by
        batch.known_by.add(peer)
        if self.peers.links.keys() <= batch.known_by:
            self._retire(batch)
            if batch.is_own and len(self.peers.links) > 1:
                self._confirmed_ids.append(batch_id)
                self._schedule_shortcuts(batch, CONFIRMATION_PERCENT, now_ms)
        elif batch.useless_count >= self._tuning.rumor_k and not _lacking(
            batch, self.peers.successors(now_ms)
        ):
            self._retire(batch)

    def _schedule_shortcuts(self, batch: RumorBatch, percent: int, now_ms: int) -> None:
        at_ms = batch.since_ms + self._first_round_ms(batch) * percent // 100
        at_ms = max(at_ms, now_ms + LATE_CONFIRMATION_MS)
        if self._shortcuts_at_ms is None or at_ms < self._shortcuts_at_ms:
            self._shortcuts_at_ms = at_ms

    def _send_shortcuts(self) -> None:
        """IDs that do not fit into one message are left to the later rounds."""
        if self._confirmed_ids:
            confirmation = RumorConfirmation(self._members, tuple(self._confirmed_ids[:RUMOR_IDS_MAX]))
            for address in self.peers.links:
                self._outbox.send(address, confirmation)
        for address, ids in self._early_feedback.items():
            self._outbox.send(address, RumorFeedback(0, had=tuple(ids[:RUMOR_IDS_MAX]), wanted=()))
        self._confirmed_ids, self._early_feedback, self._shortcuts_at_ms = [], {}, None

    def _abandon(self, batch: RumorBatch, now_ms: int) -> None:
        for link in _lacking(batch, self.peers.successors(now_ms)):
            if batch.id not in link.deliveries:
                link.leave_to_anti_entropy(now_ms)
        self._retire(batch)

    def _retire(self, batch: RumorBatch) -> None:
        del self._hot[batch.id]
        self._hot_bytes -= batch.size
        self.hot_count -= len(batch.entries)
        self.removed_count += len(batch.entries)
        if not self._needs_rounds():
            self._round_at_ms = None

    def _needs_rounds(self) -> bool:
        return bool(self._hot) or any(link.is_waiting for link in self.peers.links.values())

    def _is_oversized(self) -> bool:
        return (
            self.hot_count > self._tuning.rumors_hot_max
            or self._hot_bytes > BACKLOG_BYTES_MAX
            or len(self._hot) > REMEMBERED_MAX
        )

    # -- peers and time

    def set_members(
        self,
        local: Address,
        peers: Mapping[Address, ReplicaId],
        *,
        fingerprint: int,
        unable_to_store: Container[Address] = (),
    ) -> None:
        """``fingerprint`` is a hash of ``peers`` and this node, which confirmations carry."""
        if fingerprint != self._members:
            self._members, self._confirmed_ids, self._early_feedback = fingerprint, [], {}
        for address, link in self.peers.links.items():
            if peers.get(address) != link.replica:  # a node that takes its address starts empty
                for batch in self._hot.values():
                    batch.known_by.discard(address)
        self.peers.set_members(local, peers, unable_to_store)

    def handle_peer_activity(self, sender: Address, now_ms: int) -> bool:
        """Record a frame from ``sender``. Return True if it has missed batches, and needs anti-entropy."""
        link = self.peers.links.get(sender)
        if link is None or not link.handle_activity(now_ms):
            return False
        self.peers.redraw()
        return True

    def handle_reconnected(self, to: Address, now_ms: int) -> None:
        if (link := self.peers.links.get(to)) is not None and link.is_waiting:
            self._handle_recovered(link, now_ms, was_outage=True)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        if (link := self.peers.links.get(to)) is not None:
            link.handle_send_failed(now_ms)
            self.peers.redraw()

    def handle_timer(self, now_ms: int) -> None:
        if self._shortcuts_at_ms is not None and self._shortcuts_at_ms <= now_ms:
            self._send_shortcuts()
        if self._round_at_ms is not None and self._round_at_ms <= now_ms:
            self._run_round(now_ms)

    def deadlines_ms(self) -> tuple[int | None, int | None]:
        return self._shortcuts_at_ms, self._round_at_ms

    def check_invariants(self) -> None:
        assert self.hot_count == sum(len(batch.entries) for batch in self._hot.values())
        assert not self._is_oversized()
        assert self._round_at_ms is not None or not self._needs_rounds(), "rumors that nothing will move"
        for link in self.peers.links.values():
            link.check_invariants()


def _lacking(batch: RumorBatch, links: Sequence[BatchLink]) -> list[BatchLink]:
    """Return the peers that are neither known to have a batch, nor get it by anti-entropy."""
    return [
        link
        for link in links
        if link.address not in batch.known_by and batch.since_ms > link.repaired_until_ms
    ]
