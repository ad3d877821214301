"""A harness for anti-entropy: two stores and a simulated link, without the rest of a node.

Frames go through the real codec. Entries are merged with ``merge_entries``, as in a replica, and are
committed immediately together with their dots. ``Wire`` delivers frames in order unless a test injects
faults, and advances the time when nothing is in transit.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from random import Random

from kvgossip.config import Tuning
from kvgossip.errors import EncodingError, RemoteError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp, timestamp_at
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.entry import Entry, merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import bytes_digest, entry_digest, key_hash
from kvgossip.model.encoding.entries import decode_entry, encode_clock, encode_entry
from kvgossip.model.ids import Address, Key, ReplicaId
from kvgossip.replica.flow_control.repair_limits import PeerLink
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.repair.initiator import Exchange, ExchangePhase
from kvgossip.replica.repair.repair_phase import ExchangeSnapshot
from kvgossip.replica.repair.responder import ExchangeResponder
from kvgossip.store.interface import CommitBatch, RowChange
from kvgossip.store.memory import MemoryStore
from kvgossip.wire import codec, messages
from tests.convergence import differing_keys, key_label
from tests.replica.manual_replica import kv

SEED = 42
HashKey = Callable[[Key], int]
Written = dict[Dot, tuple[Key, bytes]]
"""Every write ever made: its key, and the entry as its writer first stored it."""


def true_hash(key: Key) -> int:
    return key_hash(SEED, key)


def clustered_hash(key: Key) -> int:
    """Put all keys in one child of the root. With a few dozen, it is the responder that lists its rows."""
    return true_hash(key) >> 8


class ExchangePeer:
    """A store and its committed node clock, which can both initiate and respond to exchanges."""

    def __init__(
        self,
        replica: int,
        *,
        store: MemoryStore | None = None,
        tuning: Tuning | None = None,
        hash_key: HashKey = true_hash,
    ) -> None:
        self.replica = ReplicaId(replica)
        self.address = Address(f"node{replica}:1")
        self.tuning = tuning or Tuning()
        self.store = store or MemoryStore(SEED)
        self.clock = NodeClock()
        self.outbox = Outbox()
        self.link = PeerLink()
        self.exchange: Exchange | None = None
        self.full_disks: set[Address] = set()
        """The nodes, possibly including this one, whose disks this node believes to be full."""
        self.responder = ExchangeResponder(
            store=self.store,
            load=self.load,
            read_clock=self.read_clock,
            tuning=self.tuning,
            outbox=self.outbox,
            has_full_disk=lambda address: address in self.full_disks,
        )
        self.rejects: Callable[[Key], bool] = lambda key: False
        self.fetch_offer: Callable[[messages.Offer], bytes | None] = lambda offer: None
        self.remote_errors: list[RemoteError] = []
        self._hash_key = hash_key

    # -- writes

    def put(self, name: str, body: bytes = b"v") -> Dot:
        """A local ``kv`` write; returns its dot."""
        self.put_many([name], body)
        return Dot(self.replica, self.clock.max_counter(self.replica))

    def put_many(self, names: Iterable[str], body: bytes = b"v") -> None:
        """Local ``kv`` writes of different keys, in one batch."""
        written: dict[Key, Entry] = {}
        first = self.clock.max_counter(self.replica) + 1
        for counter, name in enumerate(names, start=first):
            old = self.entry(kv(name))
            timestamp = Timestamp(1 + max(counter, 0 if old is None else old.timestamp))
            written[kv(name)] = LwwRegister(Dot(self.replica, counter), timestamp, Value(body))
        self.commit_entries(written)

    def commit_entries(self, entries: dict[Key, Entry]) -> None:
        """Commit entries as they are, with their dots."""
        batch = CommitBatch()
        for key, entry in entries.items():
            data = encode_entry(entry)
            old = self.store.get(key)
            old_digest = None if old is None else entry_digest(SEED, key, old)
            digest = entry_digest(SEED, key, data)
            batch.changes.append(RowChange(key, self._hash_key(key), digest, data, old_digest))
            self.clock = self.clock.with_dots(entry.dots())
        self.store.prepare(batch)
        self.store.write(batch)
        self.store.publish(batch)

    def purge(self, key: Key) -> None:
        """Remove a row without a trace. The clock keeps its dots."""
        data = self.store.get(key)
        assert data is not None
        batch = CommitBatch()
        batch.changes.append(RowChange(key, self._hash_key(key), None, None, entry_digest(SEED, key, data)))
        self.store.prepare(batch)
        self.store.write(batch)
        self.store.publish(batch)

    # -- reads

    def entry(self, key: Key) -> Entry | None:
        data = self.store.get(key)
        return None if data is None else decode_entry(key, data)

    def rows(self) -> dict[Key, bytes]:
        found = self.store.scan(Key(b""), None, rows_max=1 << 30, bytes_max=1 << 40)
        return {row.key: row.data for row in found}

    def load(self, keys: Sequence[Key]) -> list[messages.InlineEntry | messages.Offer | None]:
        return [self._load(key) for key in keys]

    def _load(self, key: Key) -> messages.InlineEntry | messages.Offer | None:
        data = self.store.get(key)
        if data is None:
            return None
        if len(data) <= self.tuning.inline_bytes_max:
            return messages.InlineEntry(key, data)
        dots = decode_entry(key, data).dots()
        return messages.Offer(key, entry_digest(SEED, key, data), len(data), dots)

    def read_clock(self) -> tuple[NodeClock, int]:
        return self.clock, bytes_digest(SEED, encode_clock(self.clock))

    # -- the exchange

    def open(self, peer: ExchangePeer, *, session: int = 1, salt: int = 7, now_ms: int = 0) -> Exchange:
        root = self.store.tree.root
        clock, clock_hash = self.read_clock()
        self.exchange = Exchange(
            peer.address,
            ExchangeSnapshot(session, salt, root.sum, root.row_count, clock, clock_hash),
            store=self.store,
            load=self.load,
            hash_key=self._hash_key,
            drop=lambda item: True,
            tuning=self.tuning,
            outbox=self.outbox,
            now_ms=now_ms,
            is_peer_full=lambda: peer.address in self.full_disks,
            is_self_full=lambda: self.address in self.full_disks,
            delta_state=self.responder.delta_state,
        )
        return self.exchange

    def receive(self, sender: Address, frame: bytes, now_ms: int) -> None:
        try:
            self._receive(sender, codec.decode(frame), now_ms)
        except RemoteError as error:
            self.remote_errors.append(error)

    def _receive(self, sender: Address, message: messages.Message, now_ms: int) -> None:
        exchange = self.exchange
        if exchange is not None and sender == exchange.peer:
            exchange.handle_peer_activity(now_ms)
        match message:
            case messages.ExchangeOpen():
                self.responder.handle_open(sender, message, now_ms, may_receive=True)
            case (
                messages.DeltaOpen()
                | messages.Compare()
                | messages.Fetch()
                | messages.Give()
                | messages.ClockShare()
            ):
                self._handle_request(sender, message, now_ms)
            case messages.ExchangeOpened() if exchange is not None and exchange.session == message.session:
                exchange.handle_opened(message, now_ms, link=self.link)
            case messages.ExchangeOver() if exchange is not None and exchange.session == message.session:
                exchange.handle_closed(is_busy=message.is_busy)
            case messages.ExchangeOver():
                self.responder.sessions.handle_closed(sender, message.session)
            case (
                messages.DeltaOpened()
                | messages.Compared()
                | messages.Fetched()
                | messages.Given()
                | messages.ClockShared()
            ):
                if exchange is not None and exchange.session == message.session:
                    self._handle_response(exchange, message, now_ms)
        if self.exchange is not None:
            self.exchange.check_invariants()
        self.responder.sessions.check_invariants()

    def _handle_request(self, sender: Address, request: messages.ExchangeRequest, now_ms: int) -> None:
        to_merge = self.responder.handle_request(sender, request, now_ms)
        if isinstance(to_merge, NodeClock):
            self.clock = self.clock.join(to_merge)
        elif to_merge is not None:
            merged = self.merge(to_merge.entries, to_merge.offers)
            self.responder.handle_merged(
                sender,
                to_merge.session,
                to_merge.sequence,
                changed_count=merged.changed_count,
                rejected_count=merged.rejected_count,
                newer_positions=[(self._hash_key(key), key) for key in to_merge.newer_keys],
            )

    def _handle_response(self, exchange: Exchange, response: messages.ExchangeResponse, now_ms: int) -> None:
        to_merge = exchange.handle_response(response, now_ms)
        if isinstance(to_merge, NodeClock):
            self.clock = self.clock.join(to_merge)
        elif to_merge is not None:
            merged = self.merge(*to_merge)
            exchange.handle_merged(
                response.sequence,
                changed_count=merged.changed_count,
                rejected_count=merged.rejected_count,
                outdated_at_sender=merged.outdated_at_sender,
                now_ms=now_ms,
            )

    def merge(
        self, entries: tuple[messages.InlineEntry, ...], offers: tuple[messages.Offer, ...]
    ) -> MergeResult:
        merged = MergeResult()
        fetched = [(offer.key, self.fetch_offer(offer)) for offer in offers]
        for key, data in [*((entry.key, entry.data) for entry in entries), *fetched]:
            try:
                if data is None or self.rejects(key):
                    raise EncodingError("refused by the test")
                remote = decode_entry(key, data)
            except EncodingError:
                merged.rejected_count += 1
                continue
            local = self.entry(key)
            result = merge_entries(local, remote)
            self.clock = self.clock.with_dots(remote.dots())
            if result != remote:
                merged.outdated_at_sender.append(key)
            if result is not local:
                merged.changed_count += 1
                self.commit_entries({key: result})
        return merged


@dataclass
class MergeResult:
    changed_count: int = 0
    rejected_count: int = 0
    outdated_at_sender: list[Key] = field(default_factory=list)


Drops = Callable[[messages.Message], bool]


class Wire:
    """Carries and counts the frames between two peers, optionally dropping or reordering them."""

    def __init__(
        self,
        a: ExchangePeer,
        b: ExchangePeer,
        *,
        drops: Drops = lambda message: False,
        disorder: Random | None = None,
        before_delivery: Callable[[messages.Message], None] = lambda message: None,
    ) -> None:
        self.now_ms = 0
        self.messages: Counter[type] = Counter()
        self.frames: list[bytes] = []
        self.bytes_sent = 0
        self.entry_bytes = 0
        self.dropped = 0
        self.duplicated = 0
        self._sides = {side.address: side for side in (a, b)}
        self._in_transit: deque[tuple[Address, Address, bytes]] = deque()
        self._drops = drops
        self._disorder = disorder
        self._before_delivery = before_delivery
        a.fetch_offer = lambda offer: _offered(b, offer)
        b.fetch_offer = lambda offer: _offered(a, offer)

    @property
    def message_count(self) -> int:
        return sum(self.messages.values())

    @property
    def comparison_bytes(self) -> int:
        """The bytes sent, excluding the entries themselves."""
        return self.bytes_sent - self.entry_bytes

    def sent[M](self, message_type: type[M]) -> list[M]:
        """Return the messages of one type, in the order in which they were sent."""
        return [message for message in map(codec.decode, self.frames) if isinstance(message, message_type)]

    def collect(self) -> None:
        for side in self._sides.values():
            for to, message in side.outbox.take():
                frame = codec.encode(message)
                self.messages[type(message)] += 1
                self.frames.append(frame)
                self.bytes_sent += len(frame)
                self.entry_bytes += sum(len(e.key) + len(e.data) for e in getattr(message, "entries", ()))
                if self._drops(message):
                    self.dropped += 1
                    continue
                self._in_transit.append((side.address, to, frame))
                if self._disorder is not None and self._disorder.random() < 0.3:
                    self._in_transit.append((side.address, to, frame))
                    self.duplicated += 1

    def step(self) -> bool:
        """Deliver one frame; False if there is none."""
        self.collect()
        if not self._in_transit:
            return False
        if self._disorder is not None:
            self._in_transit.rotate(-self._disorder.randrange(min(4, len(self._in_transit))))
        sender, to, frame = self._in_transit.popleft()
        self._before_delivery(codec.decode(frame))
        self._sides[to].receive(sender, frame, self.now_ms)
        return True

    def run(self, exchange: Exchange, *, steps_max: int = 100_000) -> ExchangePhase:
        """Run until the exchange has finished and all frames have arrived."""
        for _ in range(steps_max):
            if self.step():
                continue
            deadline_ms = exchange.next_deadline_ms()
            if deadline_ms is None:
                return exchange.phase
            self.now_ms = max(self.now_ms, deadline_ms)
            exchange.handle_timer(self.now_ms)
        raise AssertionError(f"no end after {steps_max} steps")


def exchange_once(
    a: ExchangePeer, b: ExchangePeer, *, session: int = 1, drops: Drops = lambda message: False
) -> Wire:
    """Run one exchange that ``a`` initiates, losing only the messages that ``drops`` selects."""
    wire = Wire(a, b, drops=drops)
    wire.run(a.open(b, session=session, salt=1000 + session))
    return wire


def synced_pair(
    row_count: int, *, tuning: Tuning | None = None, hash_key: HashKey = true_hash
) -> tuple[ExchangePeer, ExchangePeer]:
    """Return two peers with equal clocks, which both store the keys ``k0``, ``k1`` and so on."""
    a = ExchangePeer(1, tuning=tuning, hash_key=hash_key)
    a.put_many(f"k{i}" for i in range(row_count))
    b = ExchangePeer(2, store=a.store.copy(), tuning=tuning, hash_key=hash_key)
    b.clock = a.clock
    return a, b


def assert_converged(a: ExchangePeer, b: ExchangePeer) -> None:
    if a.rows() != b.rows():  # pytest's own comparison would print whole entries
        held = (
            (peer.address, {key_label(key): data for key, data in peer.rows().items()}) for peer in (a, b)
        )
        raise AssertionError(differing_keys(held))
    assert a.store.tree.root == b.store.tree.root


def _offered(source: ExchangePeer, offer: messages.Offer) -> bytes | None:
    data = source.store.get(offer.key)
    return data if data is not None and entry_digest(SEED, offer.key, data) == offer.digest else None


def assert_clock_is_sound(side: ExchangePeer, written: Written) -> None:
    """The clock covers no dot whose effect the store lacks."""
    for dot, (key, data) in written.items():
        if side.clock.covers(dot):
            stored = side.entry(key)
            assert stored is not None, f"{side.address} covers {dot} and holds nothing at {key!r}"
            assert stored.merge(decode_entry(key, data)) is stored, (
                f"{side.address} covers {dot}, which it lacks"
            )  # type: ignore[arg-type]


def decoded(wire: Wire) -> list[messages.Message]:
    return [codec.decode(frame) for frame in wire.frames]


def write_numbered(side: ExchangePeer, numbers: Iterable[int], *, ms: int, body: bytes) -> None:
    counters = enumerate(numbers, start=side.clock.max_counter(side.replica) + 1)
    side.commit_entries(
        {kv(f"k{n}"): LwwRegister(Dot(side.replica, c), timestamp_at(ms), Value(body)) for c, n in counters}
    )


def repair(a: ExchangePeer, b: ExchangePeer) -> Wire:
    wire = exchange_once(a, b)
    assert_converged(a, b)
    assert a.clock == b.clock
    return wire


def compares(wire: Wire) -> list[messages.Compare]:
    return [message for message in decoded(wire) if isinstance(message, messages.Compare)]
