"""Delivers rumors to the peers that ``rumor_mongering.py`` has chosen, and detects lost deliveries.

Each peer has a queue of rumors, which is sent in pushes. A push that is not acknowledged in time fails. It is
not retransmitted: its rumors get another round of gossip, possibly with other peers. A peer that has missed
many rumors is left to anti-entropy instead, because it would gossip them to nodes that have them. On a busy
link, an overdue push may merely be queued behind other traffic, so it gets more time and a probe follows it.

A peer acknowledges a push only after fetching the entries that it offers. Entries of a full chunk or more
take long to fetch, so they have their own queue and travel in separate, *bulky* pushes, where they delay no
other rumors. Once the peer has begun to fetch, a probe that overtakes an offer proves no loss.

Invariant: each peer has at most ``PUSHES_MAX`` ordinary and ``BULKY_PUSHES_MAX`` bulky pushes in transit, and
a rumor is in at most one unacknowledged push to it. A stopping node allows more bulky pushes.
"""

from collections import OrderedDict
from collections.abc import Container, Sequence
from dataclasses import dataclass, field
from itertools import count

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Key
from kvgossip.replica.flow_control.retransmission import PushTimer
from kvgossip.replica.gossip.hot_rumors import HotRumors, Rumor, RumorPolicy
from kvgossip.replica.gossip.pushes import (
    PUSHES_MAX,
    TIMEOUTS_MAX,
    BatchBudget,
    ReadRow,
    encode_superseded,
    is_bulky_offer,
)
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import InlineEntry, Offer, RumorAnswer, RumorPush

BULKY_PUSHES_MAX = 4
"""Bulky pushes have their own limit, so that they do not block other rumors."""
HANDOVER_BULKY_PUSHES_MAX = 16
"""The limit on a stopping node, which has to fill even a distant link."""

type _Entries = list[tuple[Rumor, InlineEntry]]
type _Offers = list[tuple[Rumor, Offer]]


class RumorSender:
    def __init__(
        self, tuning: Tuning, outbox: Outbox, load: ReadRow, hot: HotRumors, policy: RumorPolicy
    ) -> None:
        self._tuning = tuning
        self._outbox = outbox
        self._load = load
        self._hot = hot
        self._policy = policy
        self._peers: dict[Address, _RumorPeer] = {}
        self._pushes: OrderedDict[int, _Push] = OrderedDict()
        """The unacknowledged pushes by sequence number, in the order of their deadlines.

        To keep that order, a push moves to the end whenever its timer restarts.
        """
        self._sequences = count(1)
        self._bulky_pushes_max = BULKY_PUSHES_MAX
        self.sent_count = 0

    def is_unresponsive(self, address: Address) -> bool:
        """Return True if pushes to the peer keep failing, and no frame has arrived from it since."""
        peer = self._peers.get(address)
        return peer is not None and peer.failure_count >= TIMEOUTS_MAX

    def fetch_backlog_count(self, address: Address) -> int:
        """Return how many rumors are on their way to a peer, if it is fetching offered entries."""
        pushes = [push for _, push in self._pushes_to(address)]
        if not any(push.is_being_fetched for push in pushes):
            return 0
        peer = self._peers[address]
        return len(peer.unsized) + len(peer.bulky) + sum(len(push.rumors) for push in pushes)

    def next_deadline_ms(self) -> int | None:
        first_due = next(iter(self._pushes.values()), None)
        return None if first_due is None else first_due.timer.deadline_ms

    def check_invariants(self) -> None:
        for address, peer in self._peers.items():
            are_bulky = [push.is_bulky for _, push in self._pushes_to(address) if push.is_in_transit]
            assert peer.push_count == are_bulky.count(False) <= PUSHES_MAX
            assert peer.bulky_push_count == are_bulky.count(True) <= self._bulky_pushes_max

    # -- sending

    def enqueue(self, rumor: Rumor, address: Address) -> None:
        peer = self._peers.get(address)
        if peer is None:
            peer = self._peers[address] = _RumorPeer(address)
        rumor.pending_peers.add(address)  # keeps later rounds from choosing this peer again
        peer.unsized[rumor.key] = None
        # At this length at least half of the keys are no longer hot, which amortizes the cost of the scan.
        if len(peer.unsized) + len(peer.bulky) > 4 * len(self._hot.by_key):
            for key in [key for key in (*peer.unsized, *peer.bulky) if key not in self._hot.by_key]:
                peer.dequeue(key)

    def begin_handover(self, now_ms: int) -> None:
        self._bulky_pushes_max = HANDOVER_BULKY_PUSHES_MAX
        self.flush_all(now_ms)

    def flush_all(self, now_ms: int) -> None:
        for address in self._peers:
            self.flush(address, now_ms)

    def flush(self, address: Address, now_ms: int) -> None:
        """Send the peer's queued rumors, as far as the limits on unacknowledged pushes allow."""
        peer = self._peers.get(address)
        if peer is None:
            return
        while peer.unsized:
            if not self._send_next(peer, now_ms, is_bulky=False):
                break
        while peer.bulky:
            if not self._send_next(peer, now_ms, is_bulky=True):
                break

    def _has_capacity(self, peer: _RumorPeer, *, is_bulky: bool) -> bool:
        if is_bulky:
            return peer.bulky_push_count < self._bulky_pushes_max
        return peer.push_count < PUSHES_MAX

    def _send_next(self, peer: _RumorPeer, now_ms: int, *, is_bulky: bool) -> bool:
        """Send a batch from one queue. Return False if every key in it has to wait.

        A key waits while an offer of it is unacknowledged. Otherwise the versions of a hot key would fill the
        window, and each would be fetched in turn.
        """
        if not self._has_capacity(peer, is_bulky=is_bulky):
            return False
        pushes = [push for _, push in self._pushes_to(peer.address) if push.is_bulky == is_bulky]
        held_keys = {key for push in pushes for key in push.offered}
        if peer.next_key(held_keys, is_bulky=is_bulky) is None:
            return False
        entries, offers = self._take_batch(peer, held_keys, now_ms, is_bulky=is_bulky)
        if entries or offers:
            self._send(peer, entries, offers, now_ms, is_bulky=is_bulky)
        return True

    def _take_batch(
        self, peer: _RumorPeer, held_keys: Container[Key], now_ms: int, *, is_bulky: bool
    ) -> tuple[_Entries, _Offers]:
        """Dequeue keys from one queue and read their entries, up to the batch limits.

        A key is skipped if it is no longer hot, if its entry has gone, or if the peer has meanwhile obtained
        it elsewhere and the policy skips such peers. The batch may therefore be empty.
        """
        entries: _Entries = []
        offers: _Offers = []
        budget = BatchBudget(self._tuning)
        while not budget.is_full:
            key = peer.next_key(held_keys, is_bulky=is_bulky)
            if key is None:
                break
            rumor = self._hot.by_key.get(key)
            if rumor is None or (self._policy.skips_informed_peers and peer.address in rumor.known_by):
                self._cancel(peer, key, now_ms)
                continue
            item = self._load(key)
            if item is None:
                self._hot.retire(rumor)
                self._cancel(peer, key, now_ms)
                continue
            rumor.pending_peers.add(peer.address)  # it may have replaced the rumor that was queued
            if not is_bulky and is_bulky_offer(item):
                del peer.unsized[key]
                peer.bulky[key] = None
                continue
            if not budget.try_add(item, rumor.lineage.superseded):
                break  # this entry starts the next batch
            peer.dequeue(key)
            if isinstance(item, Offer):
                offers.append((rumor, item))
            else:
                entries.append((rumor, item))
        return entries, offers

    def _cancel(self, peer: _RumorPeer, key: Key, now_ms: int) -> None:
        peer.dequeue(key)
        rumor = self._hot.by_key.get(key)
        if rumor is not None:
            self._hot.cancel_delivery(rumor, peer.address, now_ms)

    def _cancel_queued(self, peer: _RumorPeer, now_ms: int) -> None:
        for key in [*peer.unsized, *peer.bulky]:
            self._cancel(peer, key, now_ms)

    def _send(
        self, peer: _RumorPeer, entries: _Entries, offers: _Offers, now_ms: int, *, is_bulky: bool
    ) -> None:
        if is_bulky:
            peer.bulky_push_count += 1
        else:
            peer.push_count += 1
        sequence = next(self._sequences)
        rumors = [rumor for rumor, _ in (*entries, *offers)]  # acks use the same order
        timer = PushTimer(peer.address, self._tuning.rumor_timeout_ms, self._outbox.backlog)
        timer.restart(now_ms)
        offered_keys = {rumor.key for rumor, _ in offers}
        self._pushes[sequence] = _Push(peer.address, rumors, timer, offered_keys, is_bulky)
        self.sent_count += len(rumors)
        inline = tuple(entry for _, entry in entries)
        offered = tuple(offer for _, offer in offers)
        overwritten_dots = (rumor.lineage.superseded for rumor in rumors)
        superseded = encode_superseded(enumerate(overwritten_dots))
        self._outbox.send(peer.address, RumorPush(sequence, inline, offered, superseded))

    # -- events

    def handle_ack(self, sender: Address, ack: RumorAnswer, now_ms: int) -> list[Rumor]:
        """Complete a push and return its rumors. A late, duplicated or malformed ack yields none."""
        push = self._pushes.get(ack.sequence)
        if push is None:
            self._handle_probe_ack(sender, ack.sequence, now_ms)
            return []
        if push.to != sender or len(push.rumors) != len(ack.was_new):
            return []
        self._remove_push(ack.sequence, push)
        return push.rumors

    def handle_early_ack(self, sender: Address, sequences: Sequence[int], now_ms: int) -> None:
        for sequence in sequences:
            if (push := self._pushes.get(sequence)) is not None and push.to == sender:
                self._end_transit(push)
        self.flush(sender, now_ms)

    def handle_chunk_requested(self, sender: Address, key: Key, now_ms: int) -> None:
        """Restart the timers of the push that offered ``key`` and of the later offers queued behind it."""
        pushes = self._pushes_to(sender)
        first = min((sequence for sequence, push in pushes if key in push.offered), default=None)
        if first is None:
            return
        for sequence, push in pushes:
            if push.offered and sequence >= first:
                push.is_being_fetched = True
                push.timer.restart(now_ms)
                self._pushes.move_to_end(sequence)

    def handle_peer_activity(self, sender: Address) -> bool:
        peer = self._peers.get(sender)
        if peer is None:
            return False
        was_unresponsive = peer.failure_count >= TIMEOUTS_MAX
        peer.failure_count = 0
        return was_unresponsive

    def handle_reconnected(self, to: Address, now_ms: int) -> None:
        """Send the rumors of the unacknowledged pushes again, unless anti-entropy takes them over."""
        pushes = self._pushes_to(to)
        for sequence, push in pushes:
            self._fail_push(sequence, push, now_ms)
        if pushes:
            self._hot.make_all_due(now_ms)
            self.flush(to, now_ms)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        """Reschedule the pushes to ``to``, which may be lost."""
        for sequence, push in self._pushes_to(to):
            self._fail_push(sequence, push, now_ms)
        self.flush(to, now_ms)  # keys that were waiting for these pushes have no timer of their own

    def expire_pushes(self, now_ms: int) -> None:
        expired = [
            (sequence, push) for sequence, push in self._pushes.items() if push.timer.deadline_ms <= now_ms
        ]
        for sequence, push in expired:
            self._time_out(sequence, push, now_ms)

    def forget_departed(self, targets: Sequence[Address]) -> None:
        if self._peers:
            present = set(targets)
            departed = [address for address in self._peers if address not in present]
            for address in departed:
                self._forget_peer(address)

    # -- unacknowledged pushes

    def _pushes_to(self, address: Address) -> list[tuple[int, _Push]]:
        return [(sequence, push) for sequence, push in self._pushes.items() if push.to == address]

    def _remove_push(self, sequence: int, push: _Push) -> None:
        del self._pushes[sequence]
        self._end_transit(push)

    def _end_transit(self, push: _Push) -> None:
        peer = self._peers.get(push.to) if push.is_in_transit else None
        push.is_in_transit = False
        if peer is not None and push.is_bulky:
            peer.bulky_push_count -= 1
        elif peer is not None:
            peer.push_count -= 1

    def _time_out(self, sequence: int, push: _Push, now_ms: int) -> None:
        """Give an overdue push more time if the link is busy, and otherwise fail it."""
        if not push.timer.extend(now_ms):
            self._fail_push(sequence, push, now_ms)
            return
        self._pushes.move_to_end(sequence)
        if not push.is_being_fetched:
            self._probe(push.to)

    def _probe(self, address: Address) -> None:
        sequence = self._peers[address].last_probe = next(self._sequences)
        self._outbox.send(address, RumorPush(sequence, entries=(), offers=()))

    def _handle_probe_ack(self, sender: Address, probe: int, now_ms: int) -> None:
        """Fail the unacknowledged pushes that were sent before an acknowledged probe.

        A late acknowledgment of an earlier push proves the same, and is treated alike.
        """
        peer = self._peers.get(sender)
        if peer is None or probe > peer.last_probe:
            return  # no such probe was sent
        for sequence, push in self._pushes_to(sender):
            if sequence < probe and not push.is_being_fetched:
                self._fail_push(sequence, push, now_ms)
        self.flush(sender, now_ms)

    def _fail_push(self, sequence: int, push: _Push, now_ms: int) -> None:
        """Count a failure against the peer, and reschedule the push's rumors as if it had not been sent."""
        self._remove_push(sequence, push)
        peer = self._peers.get(push.to)
        if peer is not None:
            peer.failure_count += 1
            if self._abandon_missed(push.to):
                peer.failure_count = max(peer.failure_count, TIMEOUTS_MAX)
                self._probe(push.to)
            if peer.failure_count >= TIMEOUTS_MAX:
                self._cancel_queued(peer, now_ms)
        for rumor in push.rumors:
            self._hot.cancel_delivery(rumor, push.to, now_ms)

    def _abandon_missed(self, address: Address) -> bool:
        """Stop sending a peer the rumors that it has missed, if they are many. Return True if they were.

        The caller then marks the peer as unresponsive, so that its next frame starts anti-entropy. A backup
        counts even before a round has chosen this peer, because its origin sends it to every peer.
        """
        if self._policy.uses_direct_mail:
            return False  # mail is retained for the peer, which does not forward it
        missed = [
            rumor
            for rumor in self._hot.by_key.values()
            if (rumor.is_backup or address in rumor.pending_peers) and address not in rumor.known_by
        ]
        if len(missed) <= self._tuning.hot_after_exchange_max:
            return False
        for rumor in missed:
            rumor.known_by.add(address)
        return True

    def _forget_peer(self, address: Address) -> None:
        """Cancel all queued and outstanding pushes to a peer that is no longer live."""
        long_ago_ms = 0  # the current time is not known here, so the rumors are rescheduled as already due
        peer = self._peers.pop(address)
        for sequence, push in self._pushes_to(address):
            self._fail_push(sequence, push, long_ago_ms)
        self._cancel_queued(peer, long_ago_ms)


@dataclass(slots=True)
class _RumorPeer:
    """The keys that wait to be sent to one peer, and the outcome of its pushes.

    A key keeps its place when it is rewritten, and its current version is sent. Otherwise a key that is
    rewritten often would never reach the front.
    """

    address: Address
    unsized: OrderedDict[Key, None] = field(default_factory=OrderedDict)
    """Every key starts in this queue, before the size of its entry is known."""
    bulky: OrderedDict[Key, None] = field(default_factory=OrderedDict)
    push_count: int = 0
    bulky_push_count: int = 0
    last_probe: int = 0
    failure_count: int = 0
    """How many pushes have failed, by a timeout or otherwise, since the last frame from this peer."""

    def next_key(self, held_keys: Container[Key], *, is_bulky: bool) -> Key | None:
        """Return the first key of a queue that is not among ``held_keys``."""
        return next((key for key in (self.bulky if is_bulky else self.unsized) if key not in held_keys), None)

    def dequeue(self, key: Key) -> None:
        self.unsized.pop(key, None)
        self.bulky.pop(key, None)


@dataclass(slots=True)
class _Push:
    to: Address
    rumors: list[Rumor]
    timer: PushTimer
    offered: set[Key]
    """The keys that were sent as offers, which the peer has to fetch."""
    is_bulky: bool
    is_in_transit: bool = True
    is_being_fetched: bool = False
    """True once the peer has requested a chunk of an entry that this push or an earlier one offered."""
