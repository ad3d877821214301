"""Holds the writes that one other zone has not acknowledged, and groups them into batches.

The queue holds one ``Update`` per written key, and reads the key's entry only when it is sent. A key that is
written ten times while it waits is therefore sent once.

The receiver acknowledges a push only after fetching the entries that it offers. So that a long fetch does not
delay other writes, there are two send windows, each with its own unsent keys and pushes in flight:

    size of the entry         sent as        window
    up to the inline limit    InlineEntry    small_window
    less than one chunk       Offer          small_window
    one chunk or more         Offer          large_window

Pushes arrive in order, so on a slow link, an import would delay all later writes. Only the zone's
``Allowance`` may therefore be in transit in the small window. Further entries are *held* in a ``FairQueue``,
unless it lets them overtake.

Invariant: every unacknowledged key is held, or is unsent or in flight in one of the windows.
"""

from collections import OrderedDict
from dataclasses import dataclass, field

from kvgossip.config import CHUNK_BYTES, Tuning
from kvgossip.model.ids import Address, Key
from kvgossip.model.version_lineage import VersionLineage
from kvgossip.replica.flow_control.allowance import Allowance, bytes_measured
from kvgossip.replica.flow_control.fair_queue import IN_ORDER_MS, FairQueue, Flow, flow_of
from kvgossip.replica.flow_control.retransmission import SLOW_BYTES_PER_MS
from kvgossip.replica.gossip.pushes import BatchBudget, ReadRow, encode_superseded, is_bulky_offer
from kvgossip.wire.messages import InlineEntry, Offer, RumorPush


@dataclass(slots=True)
class Update:
    """A key that a zone has not acknowledged.

    Suppose that this node writes key K, and queues one update for zone B and one for zone C. If B then
    becomes the relay for C, each later write needs only one update, for B, with ``relay_to={"C"}``.
    K moves from C's queue to B's with the same ``relay_to``. B gets K's bytes from the original update, so
    this second one is *forward-only*: it offers the entry whatever its size, and B fetches it only if needed.
    """

    key: Key
    lineage: VersionLineage
    relay_to: frozenset[str] = frozenset()
    """The zones to which the receiver should forward the entry."""
    size_hint: int | None = None
    """The size of the entry as it was written, if known. It saves reading an entry only to hold it."""
    flow: Flow = ()
    """The flow of a local write."""
    traits: Flow = ()
    """For a relayed write, whose size and flow are not known yet, the result of ``traits_of``."""
    is_forward_only: bool = False
    is_sent_inline: bool = False
    is_parked: bool = False
    """True while it is in no queue, but waits for the ack of its key's previous push."""

    def without_forwarding(self) -> Update:
        """Return a copy that its receiver does not pass on to any other zone."""
        return Update(self.key, self.lineage, frozenset(), self.size_hint, self.flow, self.traits)

    def as_request_to_forward(self, target_zone: str) -> Update:
        """Return a forward-only copy, to be queued for the relay of ``target_zone``."""
        relay_to = frozenset([target_zone])
        return Update(
            self.key, self.lineage, relay_to, self.size_hint, self.flow, self.traits, is_forward_only=True
        )


class ZoneQueue:
    def __init__(self, tuning: Tuning, load: ReadRow, load_offer: ReadRow) -> None:
        self._tuning = tuning
        self._load = load
        self._load_offer = load_offer
        self.unacked: OrderedDict[Key, Update] = OrderedDict()
        """The latest update of every unacknowledged key, whether queued or in flight, oldest first."""
        self.small_window = SendWindow()
        """Every update starts here, before its size is known."""
        self.large_window = SendWindow()
        self.held: FairQueue[Key, Key] = FairQueue()
        """The keys that wait for room in the small window."""
        self._in_order_until_ms: int | None = None
        """Until then, a held key that is rewritten moves to the end. Later, it keeps its place."""
        self.allowance = Allowance()
        self._bytes_per_ms = SLOW_BYTES_PER_MS
        """The highest rate at which a push was delivered. It is a lower bound on the speed of the link."""

    @property
    def windows(self) -> tuple[SendWindow, SendWindow]:
        return self.small_window, self.large_window

    @property
    def unsent_small_keys(self) -> list[Key]:
        return list(dict.fromkeys([*self.small_window.unsent, *self.held]))

    @property
    def transit_ms(self) -> int:
        """The time that a slow link needs for the oldest small push and one chunk of a large entry.

        The receiver may be unable to respond until that much has arrived.
        """
        oldest = self.small_window.oldest_push
        push_bytes = 0 if oldest is None else oldest.size
        chunk_bytes = CHUNK_BYTES if self.large_window.pushes else 0
        return (push_bytes + chunk_bytes) // SLOW_BYTES_PER_MS

    def first_expected(self) -> tuple[int, ZonePush] | None:
        """Return the push whose acknowledgment is due first, and when the link should have delivered it.

        Both windows share the link, so a push may be queued behind the oldest push of the other one.
        """
        pushes = [push for window in self.windows if (push := window.oldest_push) is not None]
        if not pushes:
            return None
        first = min(pushes, key=lambda push: push.started_ms)
        size = sum(min(push.size, 2 * self._tuning.batch_bytes_max) for push in pushes)
        return first.started_ms + size // self._bytes_per_ms, first

    def forget_link_speed(self) -> None:
        self._bytes_per_ms = SLOW_BYTES_PER_MS

    def add(self, update: Update) -> None:
        """Queue an update, which takes the place of any earlier update of its key.

        Suppose that write 8 replaces write 7, which was to be forwarded to zone C. The ``lineage`` of 8
        always gains the dot of 7. If 7 is unsent, it will never be sent, so 8 inherits C in ``relay_to``.
        If 7 is in flight, its push already names C, and 8 inherits C only if that push fails (``requeue``).
        """
        key = update.key
        earlier = self.unacked.get(key)  # either unsent or in flight
        if earlier is not None:
            if update.is_forward_only:  # not a new write, so it overwrites nothing
                update.lineage = earlier.lineage
            else:  # the earlier write may never arrive, so it counts as superseded
                update.lineage = update.lineage.absorbing(earlier.lineage)

        # The new entry's size is unknown, so the key enters the small window. It keeps any place that it has
        # in either window, or a key that is rewritten often would never reach the front.
        unsent = self.small_window.unsent.get(key) or self.large_window.unsent.get(key)
        if key in self.held:
            unsent = earlier
        is_in_flight = (
            unsent is None and earlier is not None and (earlier.is_sent_inline or earlier.is_parked)
        )
        if earlier is not None and earlier.is_parked:
            unsent = earlier
        if unsent is not None:
            update.relay_to |= unsent.relay_to
            update.is_forward_only = update.is_forward_only and unsent.is_forward_only
        # Small entries overtake chunks, so the versions of one hot key could leave no bandwidth for them.
        if is_in_flight and self.large_window.pushes:
            self.unacked[key], update.is_parked = update, True
            return
        if key in self.large_window.unsent:
            self.large_window.unsent[key] = update
        self.unacked[key] = self.small_window.unsent[key] = update

    def has_sendable(self, window: SendWindow, now_ms: int) -> bool:
        has_held = window is self.small_window and bool(self.held) and self._free_bytes(now_ms) > 0
        return has_held or self._next_unsent(window) is not None

    def take_batch(self, window: SendWindow, now_ms: int) -> ZoneBatch:
        """Dequeue updates and read their entries. One that belongs to the other window moves there."""
        tuning = self._tuning
        entries: list[InlineEntry] = []
        offers: list[Offer] = []
        inline_updates: list[Update] = []
        offered_updates: list[Update] = []
        relay_to: frozenset[str] | None = None
        budget = BatchBudget(tuning)
        is_small = window is self.small_window
        free_bytes = self._free_bytes(now_ms) if is_small else 0
        if free_bytes > 0:
            self.held.record_room()
        has_backlog = bool(self.held)
        if is_small and self._end_order_if_due(now_ms):
            free_bytes = 0  # in a push with the import, those entries would wait for all of it
        in_order = self._in_order_until_ms is not None
        # If there is room, one held entry is sent, even if those that overtake it use the room up.
        owes_held = has_backlog and free_bytes > 0
        while not budget.is_full:
            update = self._next_unsent(window)
            takes_held = update is None
            if update is None:
                if not self.held or (budget.size >= free_bytes and not owes_held):
                    break
                update, owes_held = self.unacked[self.held.peek_next(in_order=in_order)], False
            elif is_small and (has_backlog or budget.size >= free_bytes) and self._try_hold(update, in_order):
                continue
            if relay_to is not None and update.relay_to != relay_to:
                break  # a push has one ``relay_to`` for all its entries
            key = update.key
            # A receiver that only has to forward the entry was already sent its bytes.
            item = self._load_offer(key) if update.is_forward_only else self._load(key)
            # The row can no longer be read, for example because GC has removed it.
            if item is None:
                self._discard(key)
                continue
            target_window = self.large_window if is_bulky_offer(item) else self.small_window
            if target_window is not window:
                window.unsent.pop(key, None)
                self.held.remove(key)
                target_window.unsent[key] = update
                continue
            if not budget.try_add(item, update.lineage.superseded):
                break  # the update keeps its place for the next batch
            if takes_held:
                self.held.take_next(in_order=in_order)
            self._dequeue(key)
            if isinstance(item, Offer):
                offers.append(item)
                offered_updates.append(update)
            else:
                entries.append(item)
                update.is_sent_inline = True
                inline_updates.append(update)
            relay_to = update.relay_to
        return ZoneBatch(inline_updates + offered_updates, tuple(entries), tuple(offers), budget.size)

    def _end_order_if_due(self, now_ms: int) -> bool:
        """Return True if the backlog has just become a standing queue, and some entries now overtake it."""
        if not self.held:
            self._in_order_until_ms = now_ms + IN_ORDER_MS
        if self._in_order_until_ms is None or now_ms < self._in_order_until_ms:
            return False
        self._in_order_until_ms = None
        keys = self.held.take_sparse_flows()
        self.small_window.unsent.update({key: self.unacked[key] for key in keys})
        return bool(keys)

    def _next_unsent(self, window: SendWindow) -> Update | None:
        """Return the first update that may be sent. A large entry waits for the ack of its key's last offer.

        Otherwise the versions of a hot key would fill the window, and each would be fetched in turn.
        """
        if window is self.small_window:
            return next(iter(window.unsent.values()), None)
        offered = {update.key for push in window.pushes.values() for update in push.updates}
        return next((update for key, update in window.unsent.items() if key not in offered), None)

    def _free_bytes(self, now_ms: int) -> int:
        """Return the room for the next push."""
        unused_bytes = self.allowance.size(now_ms) - self.small_window.bytes_in_transit
        return min(unused_bytes, self.allowance.push_bytes_max(now_ms, default_bytes=CHUNK_BYTES))

    def _try_hold(self, update: Update, in_order: bool) -> bool:
        """Hold an unsent update of the small window, unless it overtakes or belongs to the large window."""
        key, size = update.key, update.size_hint
        if size is None:
            if (item := self._load(key)) is None:
                return False
            size = item.size if isinstance(item, Offer) else len(item.data)
        is_large = size >= CHUNK_BYTES and size > self._tuning.inline_bytes_max
        flow = update.flow or flow_of(key, size) + update.traits
        if is_large:
            return False
        if in_order and self.held:
            self.held.remove(key)
        elif self.held.try_overtake(flow, len(key) + size):
            return False
        del self.small_window.unsent[key]
        self.held.put(key, key, flow, len(key) + size)
        return True

    # -- pushes in flight

    def end_transit(self, window: SendWindow, push: ZonePush, now_ms: int) -> None:
        """Measure the link by a push that has arrived, and free its share of the window."""
        if not push.is_in_transit:
            return
        push.is_in_transit, window.arrived_ms = False, now_ms
        delay_ms = now_ms - push.sent_ms
        if not any(update.is_forward_only for update in push.updates):  # these are rarely fetched
            self._bytes_per_ms = max(self._bytes_per_ms, push.size // max(delay_ms, 1))
        if window is self.small_window:
            size = bytes_measured(
                push.size, bytes_ahead=push.bytes_ahead, delay_ms=delay_ms, head_start_ms=push.head_start_ms
            )
            self.allowance.record_delivery(size, delay_ms=delay_ms, now_ms=now_ms)

    def acknowledge(self, window: SendWindow, sequence: int, now_ms: int) -> None:
        """Remove an acknowledged push, and update the timeouts of the other pushes to its receiver."""
        push = window.pushes.pop(sequence)
        self.end_transit(window, push, now_ms)
        # A key that was written again since the push has a newer update, which remains unacknowledged.
        for update in push.updates:
            latest = self.unacked.get(update.key)
            if latest is update:
                del self.unacked[update.key]
            elif latest is not None and update.is_sent_inline:
                # Or a key that is always rewritten before its ack would resend ever more of these dots.
                delivered = {*update.lineage.superseded, *update.lineage.own_dots}
                undelivered = tuple(dot for dot in latest.lineage.superseded if dot not in delivered)
                latest.lineage = latest.lineage._replace(superseded=undelivered)
                self._unpark(latest)
        for other_sequence, other in window.pushes.items():
            if other.to != push.to:
                continue
            if other_sequence > sequence:
                other.restart_timeouts(now_ms)  # it was waiting behind the acknowledged push
            elif window is self.small_window:
                other.is_lost = True  # small entries are acknowledged in order, and this push was skipped

    def record_heard(self, sender: Address, now_ms: int) -> None:
        for window in self.windows:
            for push in window.pushes.values():
                if push.to == sender and not push.is_lost:
                    push.heard_ms = now_ms

    def record_chunk_request(self, sender: Address, now_ms: int) -> None:
        """Restart the timeouts of the large entries sent to ``sender``, which is fetching their chunks."""
        for push in self.large_window.pushes.values():
            if push.to == sender:
                push.restart_timeouts(now_ms)

    def requeue(self, window: SendWindow, to: Address) -> bool:
        """Put the updates that were sent to ``to`` back at the front of the queue. True if there were any."""
        sequences = [sequence for sequence, push in window.pushes.items() if push.to == to]
        for sequence in reversed(sequences):
            for update in reversed(window.pushes.pop(sequence).updates):
                if self.unacked.get(update.key) is update:
                    window.unsent[update.key] = update
                    window.unsent.move_to_end(update.key, last=False)
                elif later := self.unacked.get(update.key):
                    # The key was written again. Its newer update must be forwarded to these zones too.
                    later.relay_to |= update.relay_to
                    self._unpark(later)
        return bool(sequences)

    def _unpark(self, update: Update) -> None:
        if update.is_parked:
            self.small_window.unsent[update.key], update.is_parked = update, False

    # -- discarding

    def take_all(self) -> list[Update]:
        updates = list(self.unacked.values())
        self.unacked.clear()
        self.held = FairQueue()
        self.small_window, self.large_window = SendWindow(), SendWindow()
        return updates

    def drop_oldest(self) -> None:
        """Make room in a full queue. The caller leaves the dropped write to anti-entropy."""
        self._discard(next(iter(self.unacked)))

    def drop_unsent_small_entries(self) -> None:
        """Drop a backlog that built up during an outage. The caller leaves it to anti-entropy."""
        for key in self.unsent_small_keys:
            self._discard(key)

    def _discard(self, key: Key) -> None:
        del self.unacked[key]
        self._dequeue(key)

    def _dequeue(self, key: Key) -> None:
        self.small_window.unsent.pop(key, None)
        self.large_window.unsent.pop(key, None)
        self.held.remove(key)

    def check_invariants(self, *, is_flush_scheduled: bool) -> None:
        assert len(self.unacked) <= self._tuning.rumors_hot_max
        assert not self.held or self.small_window.pushes or is_flush_scheduled, "held entries are stuck"
        self.held.check_invariants()
        pending = set(self.held)
        assert pending.issubset(self.unacked)
        for window in self.windows:
            assert len(window.in_transit) <= PUSHES_MAX
            assert not window.unsent or window.pushes or is_flush_scheduled, "a queue is stuck"
            pending.update(window.unsent)
            for push in window.pushes.values():
                pending.update(update.key for update in push.updates)
        assert pending.issuperset(self.unacked), "a write is neither queued nor in flight"


@dataclass(slots=True)
class ZoneBatch:
    updates: list[Update]
    """Those of ``entries`` and then those of ``offers``, which is the order that acks use."""
    entries: tuple[InlineEntry, ...]
    offers: tuple[Offer, ...]
    size: int

    @property
    def relay_to(self) -> tuple[str, ...]:
        """The zones to which the receiver should forward the batch. All its updates name the same ones."""
        return tuple(sorted(self.updates[0].relay_to))

    def to_message(self, sequence: int) -> RumorPush:
        overwritten_ids = (update.lineage.superseded for update in self.updates)
        encoded_ids = encode_superseded(enumerate(overwritten_ids))
        return RumorPush(sequence, self.entries, self.offers, encoded_ids, relay_to=self.relay_to)


# -- send windows


PUSHES_MAX = 8
"""The most pushes that a window has in transit."""
BATCHES_MAX = 2
"""The size of a window, in full batches.

It always admits this many pushes, and admits more while they total fewer bytes than this many batches.
"""
STALL_TIMEOUTS = 5
"""A receiver that sends other frames but makes no progress has failed after this many timeouts."""


@dataclass(slots=True)
class SendWindow:
    unsent: OrderedDict[Key, Update] = field(default_factory=OrderedDict)
    pushes: dict[int, ZonePush] = field(default_factory=dict)
    """By sequence number, oldest first."""
    arrived_ms: int = 0
    """When the transit of a push last ended."""

    @property
    def in_transit(self) -> list[ZonePush]:
        return [push for push in self.pushes.values() if push.is_in_transit]

    @property
    def bytes_in_transit(self) -> int:
        return sum(push.size for push in self.in_transit)

    @property
    def oldest_push(self) -> ZonePush | None:
        """The only push that can time out, because the others are queued behind it on the link."""
        return next(iter(self.pushes.values()), None)

    def has_capacity(self, tuning: Tuning) -> bool:
        pushes = self.in_transit
        if len(pushes) < BATCHES_MAX:
            return True
        size = sum(push.size for push in pushes)
        return len(pushes) < PUSHES_MAX and size < BATCHES_MAX * tuning.batch_bytes_max


@dataclass(slots=True)
class ZonePush:
    """An unacknowledged push. It fails in two cases:

    * The receiver is *silent*: no frame of any kind has arrived from it for one timeout.
    * The receiver has *stalled*: it sends other frames, but makes no progress for ``STALL_TIMEOUTS``.

    One timeout is twice ``rumor_timeout_ms``. Failing a push too early would send data twice over a link that
    is already congested, so a push also gets the time that it would take on a slow link.
    """

    to: Address
    updates: list[Update]
    size: int
    started_ms: int
    """The start of the stall timeout. Progress restarts it.

    Progress means that the receiver acknowledges an earlier push, or requests a chunk of a large entry.
    """
    heard_ms: int
    """The start of the silence timeout. Any frame from the receiver restarts it, unless ``is_lost``."""
    is_lost: bool = False
    """A later push was acknowledged, so this one is lost rather than queued."""
    was_raced: bool = False
    """It was late, and other nodes of the zone were probed (``ReceiverRace``)."""
    is_in_transit: bool = True
    sent_ms: int = 0
    bytes_ahead: int = 0
    """The size of the window's pushes that were in transit when this one was sent."""
    head_start_ms: int = 0
    """How long the oldest of those had been first in line by then."""

    def restart_timeouts(self, now_ms: int) -> None:
        self.started_ms = self.heard_ms = now_ms

    def deadline_ms(self, tuning: Tuning) -> int:
        timeout_ms = 2 * tuning.rumor_timeout_ms
        transit_ms = min(self.size, tuning.batch_bytes_max) // SLOW_BYTES_PER_MS
        silent_at_ms = self.heard_ms + timeout_ms
        stalled_at_ms = self.started_ms + STALL_TIMEOUTS * timeout_ms
        return min(silent_at_ms, stalled_at_ms) + transit_ms
