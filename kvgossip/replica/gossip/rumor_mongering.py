"""Single-key rumors: a node pushes each one to random peers until it keeps finding peers that have it.

``make_hot`` starts a rumor, ``_spread`` runs one of its rounds, and ``handle_ack`` applies the feedback that
normally ends it. This module never merges entries: the replica decides whether a version is new locally, and
acknowledgments report whether it was new to the peer.

These rumors depart from Demers et al. in four ways:

* A rumor is not sent to a peer that sent or acknowledged it. It therefore also ends once every reachable
  peer is known to have it.
* Rounds are event-driven. One starts as soon as there is a new update, or a few milliseconds later on a
  busy node, so the round interval bounds cost, not latency.
* On the origin, the first round may go to more peers (``own_fanout``). If that covers every peer, the
  receivers wait a round before they forward the rumor, as a *backup*.
* Each round first goes to the node's successors (``ring.py``) that are not known to have the rumor, and
  the rumor lasts until they have. If one does not acknowledge it within a round, the next is tried as well.
  In a ring, the first round has only one successor, so that the rest of the fan-out is random. The second
  follows a round later, in case the first has failed before it could pass the rumor on.

Invariant: at most ``rumors_hot_max`` versions are hot. The oldest is dropped first (see ``take_dropped``).
"""

from collections.abc import Container, Sequence
from itertools import islice
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Key
from kvgossip.model.version_lineage import NO_LINEAGE, VersionLineage
from kvgossip.replica.gossip.hot_rumors import HotRumors, Rumor, RumorPolicy
from kvgossip.replica.gossip.pushes import ReadRow
from kvgossip.replica.gossip.ring import SUCCESSOR_COUNT, SUCCESSOR_TIMEOUTS
from kvgossip.replica.gossip.rumor_sender import RumorSender
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import RumorAnswer, RumorPull


class RumorMonger:
    def __init__(self, tuning: Tuning, rng: Random, outbox: Outbox, load: ReadRow) -> None:
        """``load`` reads a key's committed entry for a push, since a rumor holds only key and digest."""
        self._tuning = tuning
        self._rng = rng
        self._outbox = outbox
        self._hot = HotRumors(tuning)
        self._policy = RumorPolicy(tuning, rng)
        self.delivery = RumorSender(tuning, outbox, load, self._hot, self._policy)
        self._next_pull_ms = 0
        self._targets: Sequence[Address] = ()
        self._successors: Sequence[Address] = ()
        self.was_dropped = False
        """True if a rumor was evicted by ``rumors_hot_max`` since the last ``take_dropped``."""
        self.useful_count = 0
        """The number of deliveries of hot rumors that were new to the receiving peer."""
        self._made_hot_count = 0

    @property
    def hot_count(self) -> int:
        return len(self._hot.by_key)

    @property
    def removed_count(self) -> int:
        """The number of versions that are no longer hot: widely known, overwritten or dropped."""
        return self._made_hot_count - len(self._hot.by_key)

    @property
    def unreplicated_count(self) -> int:
        """The number of hot versions that no peer is known to have. Takes linear time."""
        return sum(not rumor.known_by for rumor in self._hot.by_key.values())

    @property
    def uses_ring(self) -> bool:
        return self._policy.uses_ring

    @property
    def hot_keys(self) -> Container[Key]:
        return self._hot.by_key

    def has_peer_besides(self, address: Address) -> bool:
        return any(target != address for target in self._targets)

    # -- inputs

    def flush_now(self, now_ms: int) -> None:
        """Send everything hot at once, because this node is about to leave."""
        self._hot.make_all_due(now_ms)

    def set_targets(self, targets: Sequence[Address], successors: Sequence[Address] = ()) -> None:
        """Set the live peers to gossip with.

        ``targets`` is not copied, so that the nodes of a large simulation can share one list.
        """
        self._targets, self._successors = targets, successors
        self.delivery.forget_departed(targets)
        if self._policy.uses_direct_mail:
            for rumor in list(self._hot.by_key.values()):
                self._retire_finished_mail(rumor)

    def make_hot(
        self,
        key: Key,
        digest: int,
        source: Address | None,
        now_ms: int,
        lineage: VersionLineage = NO_LINEAGE,
    ) -> None:
        """Start spreading a version of ``key`` that is new to this node. ``digest`` identifies the version.

        ``source`` is the peer that sent it, or None for a client or another zone.

        In a ring, newly superseded dots are news too, and restart the rumor of a version that is hot.
        """
        old = self._hot.by_key.get(key)
        if old is not None:
            if old.digest == digest and not self._has_extra_dots(lineage):
                self._hot.by_key.move_to_end(key)  # it has arrived again, and is now the last to be evicted
                if source is not None:
                    self.record_known_by(key, digest, source)
                return
            lineage = self._supersede(old, lineage)

        # If the version was merged with a local write that no peer has been sent, even ``source`` lacks it.
        # It then spreads like a local write.
        if old is not None and old.is_unsent_local_write:
            source = None
        if source is not None and not self._must_forward(source, replaced=old):
            return

        rumor = Rumor(key, digest, set(), is_unsent_local_write=source is None, lineage=lineage)
        if source is not None and not self._has_extra_dots(lineage):
            rumor.source, rumor.known_by = source, {source}
        self._hot.by_key[key] = rumor
        self._made_hot_count += 1

        origin_reaches_all = len(self._targets) <= self._tuning.writer_fanout
        rumor.is_backup = source is not None and origin_reaches_all and (old is None or old.is_backup)
        held_until_ms = None if old is None else old.held_until_ms
        is_overdue = held_until_ms is not None and held_until_ms <= now_ms
        if source is not None and origin_reaches_all and not is_overdue:
            # The origin is sending it to every peer right now. As a backup, this node joins in a round later.
            self._hot.schedule_later_round(rumor, now_ms)
            rumor.held_until_ms = rumor.next_round_ms if held_until_ms is None else held_until_ms
        else:
            self._hot.schedule_first_round(rumor, now_ms)
        if len(self._hot.by_key) > self._tuning.rumors_hot_max:
            self._hot.by_key.popitem(last=False)
            self.was_dropped = True

    def end_rumor(self, key: Key, new_lineage: VersionLineage) -> VersionLineage:
        """Stop spreading a hot key whose new version is batched. Return the lineage that it must carry."""
        return self._supersede(self._hot.by_key[key], new_lineage)

    def take_dropped(self) -> bool:
        """Return True if a rumor was dropped since the last call, so that anti-entropy must deliver it."""
        was_dropped, self.was_dropped = self.was_dropped, False
        return was_dropped

    def record_known_by(self, key: Key, digest: int, peer: Address) -> None:
        """Record that ``peer`` has this version, so that it is not sent there."""
        rumor = self._hot.by_key.get(key)
        if rumor is not None and rumor.digest == digest and not self._has_extra_dots(rumor.lineage):
            rumor.known_by.add(peer)
            if self._policy.uses_direct_mail:
                self._retire_finished_mail(rumor)

    def handle_ack(self, sender: Address, ack: RumorAnswer, now_ms: int) -> None:
        """Apply a peer's feedback on a push, unless it is late, duplicated or of the wrong length."""
        delivered = self.delivery.handle_ack(sender, ack, now_ms)
        if not delivered:
            return
        for rumor, was_new in zip(delivered, ack.was_new, strict=True):
            rumor.pending_peers.discard(sender)
            rumor.known_by.add(sender)
            if not self._hot.is_hot(rumor):
                continue  # overwritten or no longer hot
            self.useful_count += was_new
            if not self._policy.record_delivery(rumor, was_new=bool(was_new)):
                rumor.has_lost_interest = True
            if rumor.has_lost_interest and not self._unconfirmed_successors(rumor, now_ms):
                self._hot.retire(rumor)
            elif not rumor.is_scheduled:
                self._hot.schedule_later_round(rumor, now_ms)
        self.delivery.flush(sender, now_ms)

    def handle_peer_activity(self, sender: Address, now_ms: int) -> bool:
        """Mark ``sender`` as reachable, because a frame arrived. Return True if it was unresponsive."""
        was_unresponsive = self.delivery.handle_peer_activity(sender)
        if was_unresponsive and self._policy.uses_direct_mail:
            self._send_retained_mail(sender, now_ms)
        return was_unresponsive

    def send_due(self, now_ms: int) -> None:
        """Run the first round of new rumors, unless they wait for more."""
        if self._hot.is_first_round_due(now_ms):
            self._hot.run_due_rounds(self._spread, now_ms)
            self.delivery.flush_all(now_ms)

    def handle_timer(self, now_ms: int) -> None:
        self.delivery.expire_pushes(now_ms)
        self._hot.run_due_rounds(self._spread, now_ms)
        self.delivery.flush_all(now_ms)
        if self._policy.uses_pull and now_ms >= self._next_pull_ms:
            self._pull(now_ms)

    def next_deadline_ms(self) -> int | None:
        deadlines = self._hot.deadlines_ms()
        if self._policy.uses_pull:
            deadlines.append(self._next_pull_ms)
        push_deadline_ms = self.delivery.next_deadline_ms()
        if push_deadline_ms is not None:
            deadlines.append(push_deadline_ms)
        return min(deadlines, default=None)

    def check_invariants(self) -> None:
        assert len(self._hot.by_key) <= self._tuning.rumors_hot_max
        assert all(key == rumor.key for key, rumor in self._hot.by_key.items())
        self.delivery.check_invariants()
        for rumor in self._hot.by_key.values():
            can_progress = (
                rumor.is_scheduled
                or rumor.pending_peers
                or self._policy.uses_pull
                or self._is_retained_mail(rumor)
            )
            assert can_progress, "a hot rumor that nothing will move again"

    # -- new versions

    def _supersede(self, old: Rumor, new_lineage: VersionLineage) -> VersionLineage:
        """Stop spreading an overwritten version, and return the lineage that its successor must carry."""
        del self._hot.by_key[old.key]
        if any(address not in old.known_by for address in self._targets):
            return (new_lineage.absorbing if self.uses_ring else new_lineage.replacing)(old.lineage)
        return new_lineage

    def _has_extra_dots(self, lineage: VersionLineage) -> bool:
        """Return True if even a peer that has this version needs its rumor, to learn the superseded dots."""
        return self._policy.uses_ring and bool(lineage.superseded)

    def _must_forward(self, source: Address, *, replaced: Rumor | None) -> bool:
        """Return True if this node has to spread a version that it received from ``source``."""
        is_from_only_peer = len(self._targets) == 1 and self._targets[0] == source
        if is_from_only_peer and self._policy.skips_informed_peers:
            return False
        if self._policy.uses_direct_mail:
            # Only the origin sends direct mail. But if this node was still mailing the replaced version, the
            # merged one must take its place, or the remaining peers would never be sent that write.
            return replaced is not None
        return True

    # -- rounds

    def _spread(self, rumor: Rumor, now_ms: int) -> None:
        """Run one round: queue a rumor for some peers, or retire it if no peer may still lack it.

        While eligible peers remain, the next round is scheduled without waiting for acknowledgments.
        Otherwise unresponsive peers would keep the rumor from the others.
        """
        if not self._policy.uses_push:
            return  # the rumor is sent only in response to a pull
        unconfirmed = self._unconfirmed_successors(rumor, now_ms)
        if rumor.has_lost_interest and not unconfirmed:
            self._hot.retire(rumor)
            return

        def is_eligible(address: Address) -> bool:
            return self._policy.may_send_to(rumor, address) and not self.delivery.is_unresponsive(address)

        required = list(filter(is_eligible, unconfirmed))
        for address in required:
            self.delivery.enqueue(rumor, address)
        if not rumor.has_lost_interest:
            for address in self._policy.choose_targets(
                rumor, self._targets, is_eligible, taken=len(required)
            ):
                self.delivery.enqueue(rumor, address)
        rumor.is_unsent_local_write, rumor.held_until_ms = False, None
        if not rumor.has_had_round:
            rumor.successors_until_ms = now_ms + SUCCESSOR_TIMEOUTS * self._tuning.rumor_timeout_ms
        # In a large cluster, most peers are still eligible, so ``any`` stops early.
        if any(map(is_eligible, self._targets)):
            self._hot.schedule_later_round(rumor, now_ms)
        elif not rumor.pending_peers and not self._is_retained_mail(rumor):
            self._hot.retire(rumor)

    def _unconfirmed_successors(self, rumor: Rumor, now_ms: int) -> list[Address]:
        """Return the successors that must still acknowledge a rumor.

        One that was sent it in an earlier round may be frozen, so the following peer is included too.
        """
        if rumor.successors_until_ms is not None and now_ms >= rumor.successors_until_ms:
            return []
        needed_count = SUCCESSOR_COUNT if rumor.has_had_round else 1
        unconfirmed = []
        for address in self._successors:
            if address == rumor.source or self.delivery.is_unresponsive(address):
                continue
            if address not in rumor.known_by:
                unconfirmed.append(address)
            if address in rumor.known_by or address not in rumor.pending_peers:
                needed_count -= 1
                if not needed_count:
                    break
        return unconfirmed

    # -- the pull variant

    def handle_pull(self, sender: Address, now_ms: int) -> None:
        """Respond to a pull by pushing the hot versions that ``sender`` may lack."""
        if sender in self._targets:
            for rumor in list(islice(self._hot.by_key.values(), self._tuning.batch_rows_max)):
                if self._policy.may_send_to(rumor, sender):
                    self.delivery.enqueue(rumor, sender)
        self.delivery.flush(sender, now_ms)

    def _pull(self, now_ms: int) -> None:
        self._next_pull_ms = now_ms + self._tuning.rumor_interval_ms
        if self._targets:
            self._outbox.send(self._rng.choice(self._targets), RumorPull())

    # -- the direct mail variant, which retains the mail for unresponsive peers

    def _send_retained_mail(self, to: Address, now_ms: int) -> None:
        for rumor in self._hot.by_key.values():
            if self._policy.may_send_to(rumor, to):
                self.delivery.enqueue(rumor, to)
        self.delivery.flush(to, now_ms)

    def _is_retained_mail(self, rumor: Rumor) -> bool:
        """Return True if direct mail is retained until an unresponsive peer returns or is declared down."""
        return self._policy.uses_direct_mail and any(
            address not in rumor.known_by and self.delivery.is_unresponsive(address)
            for address in self._targets
        )

    def _retire_finished_mail(self, rumor: Rumor) -> None:
        """Drop retained direct mail once its unresponsive peers have it or are down."""
        if not (rumor.is_scheduled or rumor.pending_peers or self._is_retained_mail(rumor)):
            self._hot.retire(rumor)
